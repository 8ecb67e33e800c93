package fsm

// requests checks what is remembered of requests.
func (v *verifier) requests() {
	for name, o := range v.objects {
		r, ok := o.(*request)
		if !ok {
			continue
		}
		id := [16]byte([]byte(name[len(prefixRequest):]))
		if ms, ok := requestTime(id); !ok || ms > v.now+millis(RequestRetention) {
			v.problem("request %x is remembered for too long", id)
		}
		if !settled(r.Code) || r.Index > v.s.Position().Index {
			v.problem("request %x is remembered with code %d at %d", id, r.Code, r.Index)
		}
	}
}
