package fsm

import (
	"bytes"
	"encoding/binary"
)

// The results of mutating requests are stored by principal and request ID, so that a retry takes
// effect only once, even under another leader.
//
// A request ID is a UUIDv7 (RFC 9562, section 5.7), which starts with its creation time in
// milliseconds. The stored results are therefore sorted by age, and need no expiry index. A result
// is deleted only once its request ID is so old that a retry would be rejected anyway.

// request is the stored result of one request.
type request struct {
	Fingerprint []byte
	Code        Code
	Version     uint32
	Index       uint64
	Time        int64
	// Token identifies the object that the request created when it was last applied. It is the hash
	// of a token for Login and Enroll, and the ID of a lease for LeaseCreate.
	Token     []byte
	ClientKey []byte // Login.ClientKey; set for logins only
	Attempt   uint64 // value of Command.Attempt in the most recently applied attempt
}

// deduplicates reports whether the current command's result is stored for retries.
func (t *tx) deduplicates() bool { return !t.kind.NoDedup && t.cmd.Request != [16]byte{} }

// isFinal reports whether a result code is final, which means that a retry of the request must get
// the same code. With any other code, the command changed nothing, and a retry may succeed.
func isFinal(c Code) bool {
	switch c {
	case CodeOK, CodeNotFound, CodeExists, CodeConflict, CodeDeleted, CodeDestroyed, CodeUsed,
		CodeLastSecurityEngineer:
		return true
	}
	return false
}

// requestTime returns the timestamp of a request ID. It returns false if the ID is not a UUIDv7.
func requestTime(id [16]byte) (ms int64, ok bool) {
	ms = int64(binary.BigEndian.Uint64(id[:8]) >> 16)
	return ms, id[6]>>4 == 7 && id[8]>>6 == 2
}

// replayResult returns the stored result if the current command is a retry. An outcome with code 0
// means that the caller must apply the command. That is the case for a new request, and for a retry
// of a command with Kind.NoReplay set. For such a retry, replayResult saves the stored result in
// t.firstAttempt.
func (t *tx) replayResult() outcome {
	cmd := &t.cmd
	ms, ok := requestTime(cmd.Request)
	if !ok || ms > t.time+millis(RequestRetention) {
		return reject(CodeInvalid) // the result for an ID dated in the future would be retained for too long
	}
	// Reject a request ID that is too old. ClockCorrect is exempt: it runs when cluster time is far
	// ahead of real time, so even a fresh request ID would look too old.
	if _, correct := cmd.Body.(*ClockCorrect); !correct && ms < t.oldestRequestTime() {
		return reject(CodeRequestExpired)
	}
	known := find[request](t, objRequest(cmd.Request, cmd.Principal))
	if known == nil {
		return outcome{}
	}
	if !bytes.Equal(known.Fingerprint, cmd.Fingerprint) {
		return reject(CodeRequestReused)
	}
	if known.Code == CodeOK && t.kind.NoReplay {
		// Reject a delayed copy of the request if a later retry has already been applied. The
		// client may already be using the result of that retry.
		if cmd.Attempt < known.Attempt {
			return reject(CodeRequestReused)
		}
		t.firstAttempt = known
		return outcome{}
	}
	out := outcome{Result: Result{
		Code: known.Code, Index: known.Index, Version: known.Version, Duplicate: true,
	}}
	switch cmd.Body.(type) {
	case *RotationRun, *RotationReset: // Result.Version is an attempt number here, not a secret version
	default:
		if known.Code == CodeOK {
			out.versions = []uint32{known.Version}
		}
	}
	return out
}

// storeResult stores the result of a request, whether it succeeded or not.
func (t *tx) storeResult(out *outcome) {
	m := &request{
		Fingerprint: t.cmd.Fingerprint, Code: out.Code, Version: out.Version, Index: out.Index, Time: t.time,
		Attempt: t.cmd.Attempt,
	}
	switch body := t.cmd.Body.(type) {
	case *Login:
		m.Token, m.ClientKey = body.Token.Hash, body.ClientKey
	case *Start:
		m.Token, m.ClientKey = body.Login.Token.Hash, body.Login.ClientKey
	case *Enroll:
		m.Token = body.Token.Hash
	case *LeaseCreate:
		m.Token = body.Lease.ID[:]
	}
	t.put(objRequest(t.cmd.Request, t.cmd.Principal), m)
	t.accept()
}

const prefixRequest = "request/"

func objRequest(id [16]byte, principal string) string {
	return prefixRequest + string(id[:]) + principal
}

// RequestResult is the stored result of an earlier request. A node can respond to a retry with this
// result, without proposing the command again. If there is no stored result, the request may still
// be a retry, because the original may not be applied yet. In that case, Apply detects the
// duplicate.
type RequestResult struct {
	Fingerprint []byte
	Code        Code
	Version     uint32
	Index       uint64
	Time        int64
}

// RequestResult returns the result of a principal's earlier request. Results are kept for
// RequestRetention.
func (s *Store) RequestResult(principal string, id [16]byte) (RequestResult, bool) {
	r, ok := read[request](s, objRequest(id, principal))
	return RequestResult{Fingerprint: r.Fingerprint, Code: r.Code, Version: r.Version, Index: r.Index, Time: r.Time}, ok
}

// checkRequests checks the stored request results.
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
