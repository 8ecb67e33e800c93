package fsm

// checkRequests checks what is remembered of requests.
func (v *verifier) checkRequests() {
	for name, o := range v.objects {
		r, ok := o.(*request)
		if !ok {
			continue
		}
		id := [16]byte([]byte(name[len(prefixRequest):]))
		if ms, ok := requestTime(id); !ok || ms > v.now+millis(RequestRetention) {
			v.reportf("request %x is remembered for too long", id)
		}
		if !isFinal(r.Code) || r.Index > v.s.Position().Index {
			v.reportf("request %x is remembered with code %d at %d", id, r.Code, r.Index)
		}
	}
}
