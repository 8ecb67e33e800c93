//go:build goexperiment.runtimesecret

package secret

import "runtime/secret"

// Do runs f. Then it erases the registers, the stack and the freed memory that f used. Builds
// without GOEXPERIMENT=runtimesecret, and platforms without support for it, only run f.
func Do(f func()) { secret.Do(f) }
