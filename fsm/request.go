package fsm

import (
	"bytes"
	"encoding/binary"
)

// Requests that change something are remembered by principal and request id. So a retry takes
// effect once, also if another leader gets it.
//
// A request id is a UUIDv7 (RFC 9562 section 5.7), which begins with its time in milliseconds. So
// the memory is in the order of age without an index. A request is forgotten exactly when its id is
// too old to be accepted.

// request is what is remembered of one request.
type request struct {
	Fingerprint []byte
	Code        Code
	Version     uint32
	Index       uint64
	Time        int64
	Token       []byte // of Login and Enrol: hash of the last token; of LeaseCreate: id of the last lease
	ClientKey   []byte // of Login
}

// deduplicates says whether the request id of the present command is remembered.
func (t *tx) deduplicates() bool { return !t.kind.NoDedup && t.cmd.Request != [16]byte{} }

// isFinal says whether a retry must get the same answer again. After the other answers nothing has
// happened. The same request may be tried again, and may succeed then.
func isFinal(c Code) bool {
	switch c {
	case CodeOK, CodeNotFound, CodeExists, CodeConflict, CodeDeleted, CodeDestroyed, CodeUsed,
		CodeLastSecurityEngineer:
		return true
	}
	return false
}

// requestTime returns the time in a request id. It returns false if the id is no UUIDv7.
func requestTime(id [16]byte) (ms int64, ok bool) {
	ms = int64(binary.BigEndian.Uint64(id[:8]) >> 16)
	return ms, id[6]>>4 == 7 && id[8]>>6 == 2
}

// replayResult answers a retry with the first answer. Code 0 means that the command has to be decided.
// That also holds for a retry that is decided afresh; firstAttempt is set then.
func (t *tx) replayResult() outcome {
	cmd := &t.cmd
	ms, ok := requestTime(cmd.Request)
	if !ok || ms > t.time+millis(RequestRetention) {
		return reject(CodeInvalid) // an id from the future would be remembered for too long
	}
	// ClockCorrect is needed when cluster time is far ahead, and then every new id looks too old.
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
		t.firstAttempt = known
		return outcome{}
	}
	out := outcome{Result: Result{
		Code: known.Code, Index: known.Index, Version: known.Version, Duplicate: true,
	}}
	switch cmd.Body.(type) {
	case *RotationRun, *RotationReset: // the answer is the number of an attempt, not a version
	default:
		if known.Code == CodeOK {
			out.versions = []uint32{known.Version}
		}
	}
	return out
}

// storeResult stores the answer to a request, also to a refused one.
func (t *tx) storeResult(out *outcome) {
	m := &request{
		Fingerprint: t.cmd.Fingerprint, Code: out.Code, Version: out.Version, Index: out.Index, Time: t.time,
	}
	switch body := t.cmd.Body.(type) {
	case *Login:
		m.Token, m.ClientKey = body.Token.Hash, body.ClientKey
	case *Enrol:
		m.Token = body.Token.Hash
	case *LeaseCreate:
		m.Token = body.Lease.ID[:]
	}
	t.put(objRequest(t.cmd.Request, t.cmd.Principal), m)
	t.accept()
	ms, _ := requestTime(t.cmd.Request)
	t.due.requests = min(t.due.requests, ms)
}

const prefixRequest = "request/"

func objRequest(id [16]byte, principal string) string {
	return prefixRequest + string(id[:]) + principal
}

// RequestResult is the stored result of an earlier request, which a proposer can return at once. If
// there is none, Apply still deduplicates, because the first attempt may be in an entry that is not
// applied yet.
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
