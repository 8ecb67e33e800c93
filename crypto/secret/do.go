//go:build goexperiment.runtimesecret

package secret

import "runtime/secret"

// Do runs f, and then erases the registers, the stack and the freed memory that f used. Erasing
// requires GOEXPERIMENT=runtimesecret and a platform that supports it. Otherwise Do just runs f.
func Do(f func()) { secret.Do(f) }
