package fsm

// events checks that events are counted, and where they stand.
func (v *verifier) events() {
	mark, _ := v.objects[keyEvents].(*eventMark)
	if mark == nil {
		mark = &eventMark{}
	}
	count := uint64(0)
	for name, o := range v.objects {
		e, ok := o.(*Event)
		if !ok {
			continue
		}
		count++
		if name != objEvent(e.Index, e.Ordinal) || e.Index > v.s.Position().Index || e.Time > v.now || e.Kind == 0 ||
			!(Cursor{Index: mark.FloorIndex, Ordinal: mark.FloorOrdinal}).Before(e.At(0)) {
			v.problem("event %+v is out of place", *e)
		}
	}
	if count != mark.Count || count > MaxEvents {
		v.problem("%d events exist, and %d are counted", count, mark.Count)
	}
}
