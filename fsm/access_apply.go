package fsm

func (b *AccessApprove) apply(t *tx) outcome {
	if len(b.Approvals) > maxOperators {
		return reject(CodeInvalid)
	}
	next := Access{Approvals: b.Approvals, MAC: b.MAC, Changed: t.index}
	if have := find[Access](t, ObjAccess); have != nil {
		next.Enrolled, next.Operators = have.Enrolled, have.Operators
	}
	if len(b.Enrolment.Hash) > 0 {
		if code := t.putEnrolment(b.Enrolment); code != CodeOK {
			return reject(code)
		}
		next.Enrolled, next.Operators = t.time, b.Operators
	}
	t.put(ObjAccess, &next)
	return done()
}
