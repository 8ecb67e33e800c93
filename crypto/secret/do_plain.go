//go:build !goexperiment.runtimesecret

package secret

// Do runs f. In builds with GOEXPERIMENT=runtimesecret, it then erases the registers, the stack and
// the freed memory that f used.
func Do(f func()) { f() }
