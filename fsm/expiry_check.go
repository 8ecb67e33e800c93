package fsm

// checkExpiryIndex checks that the expiry index has every object that expires, and nothing else.
func (v *verifier) checkExpiryIndex() {
	expected := map[string]int64{}
	for name, o := range v.objects {
		switch o := o.(type) {
		case *storedToken:
			expected[name] = o.deleteAt()
		case *SecretID:
			expected[name] = o.Expires + millis(OneTimeRetention)
		case *Enrolment:
			expected[name] = o.Expires + millis(OneTimeRetention)
		case *Link:
			expected[name] = o.Expires + millis(OneTimeRetention)
		case *JoinToken:
			expected[name] = o.Expires + millis(OneTimeRetention)
		case *Certificate:
			expected[name] = o.Expires
		case *consumer:
			expected[name] = o.expires() + millis(ConsumerRetention)
		case *SealedValueRevocation:
			if o.Expires != 0 {
				expected[name] = o.Expires
			}
		case *assertion:
			expected[name] = o.Expires
		}
	}
	for name, at := range expected {
		if v.expiry[name] != at {
			v.reportf("%q expires at %d, and the expiry index says %d", name, at, v.expiry[name])
		}
	}
	for name := range v.expiry {
		if _, ok := expected[name]; !ok {
			v.reportf("the expiry index holds %q, which is not there", name)
		}
	}
}
