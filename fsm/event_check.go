package fsm

// checkEvents checks that events are counted, and where they stand.
func (v *verifier) checkEvents() {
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
			v.reportf("event %+v is out of place", *e)
		}
	}
	if count != mark.Count || count > MaxEvents {
		v.reportf("%d events exist, and %d are counted", count, mark.Count)
	}
}
