package pkcs11

import "time"

// SetTimeout changes Config.Timeout for later operations, and returns the previous value.
func (s *Seal) SetTimeout(d time.Duration) (previous time.Duration) {
	previous, s.cfg.Timeout = s.cfg.Timeout, d
	return previous
}
