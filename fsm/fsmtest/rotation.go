package fsmtest

import "github.com/hizo/hizo/fsm"

// rotation returns a random secret rotation command. Most of the commands are valid for the
// rotation's current state.
func (r *Random) rotation(who string) fsm.Command {
	all := r.store.Rotations()
	if len(all) == 0 || r.rng.IntN(12) == 0 {
		vault, path := r.name("v", 2), r.name("p", 2)
		return r.Command(who, "rotation.set", vault+"/"+path, &fsm.RotationSet{Rotation: fsm.Rotation{
			Vault: vault, Path: path, Target: "generated",
			Options: fsm.TargetOptions{{Name: "field", Value: "password"}},
			Every:   60_000, Grace: int64(r.rng.IntN(20_000)), Wait: r.rng.IntN(2) == 0, Deadline: 30_000,
			RevokeIssued: r.rng.IntN(2) == 0,
			By:           who, NextRun: r.Time, MAC: []byte("mac"),
		}})
	}
	have := all[r.rng.IntN(len(all))]
	on := have.Vault + "/" + have.Path
	switch r.rng.IntN(30) {
	case 0:
		return r.Command(who, "rotation.delete", on, &fsm.RotationDelete{
			Vault: have.Vault, Path: have.Path, Force: r.rng.IntN(2) == 0,
		})
	case 1:
		return r.Command(who, "rotation.pause", on, &fsm.RotationPause{
			Vault: have.Vault, Path: have.Path, Paused: r.rng.IntN(2) == 0, NextRun: r.Time,
		})
	case 5:
		return r.Command(who, "", on, &fsm.RotationTested{
			Vault: have.Vault, Path: have.Path, MAC: have.MAC, Failure: "no route to the server",
		})
	case 4:
		return r.Command(who, "rotation.run", on, &fsm.RotationReset{Vault: have.Vault, Path: have.Path})
	case 2, 3:
		if r.Time%2 == 0 {
			return r.Command(who, "disable", on, &fsm.PrincipalStop{
				Disable: fsm.PrincipalDisable{Principal: r.principal(), Disabled: true, MAC: []byte("mac")},
				Rotate:  []fsm.RotationRun{{Vault: have.Vault, Path: have.Path}},
			})
		}
		return r.Command(who, "rotation.run", on,
			&fsm.RotationRun{Vault: have.Vault, Path: have.Path, Now: have.Number%3 == 2})
	}
	a := have.Attempt
	fromLeader := func(body fsm.Body) fsm.Command {
		c := r.Command("node/n1", "rotation", on, body)
		c.Request, c.Term = [16]byte{}, max(r.Term, 1)
		return c
	}
	switch r.rng.IntN(8) {
	case 0:
		return fromLeader(&fsm.RotationFail{
			Vault: have.Vault, Path: have.Path, ID: a.ID, From: a.State, Message: "no route to the server",
			RetryAt: r.Time + 1000,
			Abandon: r.rng.IntN(2) == 0, NextRun: r.Time + 60_000,
		})
	case 2:
		if a.State == fsm.RotationPromoted {
			head, _ := r.store.Secret(have.Vault, have.Path)
			v, _ := r.store.Vault(have.Vault)
			put := &fsm.SecretPut{
				Vault: have.Vault, Path: have.Path, Version: head.Next, CAS: -1,
				Data: Sealed(have.Vault, have.Path, head.Next), KeepsRotated: a.Version,
			}
			put.Data.Generation = v.Generation
			return r.Command(who, "put", on, put)
		}
	case 1:
		c := fromLeader(&fsm.RotationUse{
			Vault: have.Vault, Path: have.Path, ID: a.ID, Refs: []fsm.Ref{
				{Vault: have.Vault, Path: have.Path, Version: a.Version},
			},
		})
		return c
	}
	if a.State == fsm.RotationIdle {
		head, _ := r.store.Secret(have.Vault, have.Path)
		v, _ := r.store.Vault(have.Vault)
		body := fsm.RotationBegin{
			Vault: have.Vault, Path: have.Path, ID: RequestID(r.Time, r.rng.Uint64()), Version: max(head.Next, 1),
			Old:     head.Current,
			NextRun: r.Time + 60_000, Data: Sealed(have.Vault, have.Path, head.Next),
		}
		body.Data.Generation = v.Generation
		return fromLeader(&body)
	}
	to := map[fsm.RotationState][]fsm.RotationState{
		fsm.RotationStaged: {fsm.RotationApplied}, fsm.RotationApplied: {fsm.RotationVerified},
		fsm.RotationVerified: {fsm.RotationPromoted},
		fsm.RotationPromoted: {fsm.RotationRetiring}, fsm.RotationRetiring: {fsm.RotationRetired},
		fsm.RotationAbandoning: {fsm.RotationAbandoned, fsm.RotationVerified, fsm.RotationDropped},
	}[a.State]
	return fromLeader(&fsm.RotationStep{
		Vault: have.Vault, Path: have.Path, ID: a.ID, From: a.State, To: to[r.rng.IntN(len(to))],
	})
}
