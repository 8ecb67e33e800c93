package fsm

import "strings"

func (v *verifier) checkSecrets() {
	kept := 0
	for name, o := range v.objects {
		head, ok := o.(*Secret)
		if !ok {
			continue
		}
		if name != ObjSecret(head.Vault, head.Path) || v.objects[ObjVault(head.Vault)] == nil {
			v.reportf("secret %q is misplaced", name)
		}
		// Numbers behind the current one are of rotations: one under way, or such as ended without
		// a new value.
		if head.Current >= head.Next || head.Previous >= max(head.Current, 1) || head.Oldest == 0 ||
			head.Next-head.Oldest > MaxVersions || head.Current != 0 && head.Oldest > head.Current ||
			head.Pending != 0 && (head.Pending != head.Next-1 || head.Pending <= head.Current || !head.Rotating) {
			v.reportf("secret %q: %+v", name, *head)
		}
		if r := find[Rotation](v, ObjRotation(head.Vault, head.Path)); head.Rotating != (r != nil && r.inProgress()) {
			v.reportf("secret %q: an attempt is under way is %t, its rotation disagrees", name, head.Rotating)
		}
		current := 0
		for n := head.Oldest; n < head.Next; n++ {
			version := find[storedVersion](v, objVersion(head.Vault, head.Path, n))
			data := find[EncryptedValue](v, objData(head.Vault, head.Path, n))
			kept++
			switch {
			case version == nil || version.Number != n:
				v.reportf("secret %q lacks version %d", name, n)
				continue
			case version.Destroyed != (data == nil):
				v.reportf("secret %q version %d: destroyed is %t, ciphertext is there: %t", name, n, version.Destroyed, data != nil)
			}
			if stage := version.describe(head).Stage; stage == StageCurrent || stage == StageDestroyed && n == head.Current {
				current++
			}
		}
		if current != min(int(head.Current), 1) {
			v.reportf("secret %q has %d current versions", name, current)
		}
	}
	for name := range v.objects {
		if strings.HasPrefix(name, prefixVersion) {
			kept--
		}
	}
	if kept != 0 {
		v.reportf("%d versions belong to no secret", -kept)
	}
}
