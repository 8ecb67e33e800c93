package fsm

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// Apply implements raft.FSM. It applies one committed Raft entry, and returns a []Result with one
// element for each command in the entry. The slice is nil if the entry was already applied before a
// restart. For malformed data, Apply returns ErrMalformed and changes nothing except the last
// applied Raft position. If this build does not know the entry's format or one of its commands,
// Apply halts the node.
func (s *Store) Apply(log *raft.Log) any {
	s.applying.Lock()
	defer s.applying.Unlock()
	if log.Index <= s.position.Index {
		return []Result(nil)
	}
	t := newTx(s, log.Index, log.Term)
	entry, err := DecodeEntry(log.Data)
	if s.haltOnUnknownFormat(log, err); err != nil {
		t.commit()
		return err
	}
	records := make([]record, len(entry.Records))
	for i, data := range entry.Records {
		r := &records[i]
		r.cmd, r.kind, r.err = decodeCommand(data)
		s.haltOnUnknownFormat(log, r.err)
		t.notable = t.notable || r.kind == nil || !r.kind.Routine
	}
	results := make([]Result, len(records))
	t.setTime(entry.Time)
	for i := range records {
		t.record, t.first = records[i], i == 0
		results[i] = t.apply()
	}
	t.writeActivity()
	t.sweep(sweepLimit(len(records)))
	t.maintainAuditLog()
	t.writeEvents()
	t.commit()
	return results
}

// haltOnUnknownFormat halts the node if err reports that another version of Hizo wrote the log
// entry. Skipping the entry would make this node diverge from the nodes that can decode it.
func (s *Store) haltOnUnknownFormat(log *raft.Log, err error) {
	if unknown, ok := errors.AsType[*UnknownFormatError](err); ok {
		s.fatal(fmt.Errorf("raft entry %d: %w", log.Index, unknown))
	}
}

// record is one decoded command of a Raft entry.
type record struct {
	cmd  Command
	kind *Kind // nil if the command's kind could not be decoded; such a record is not audited
	err  error // error from decoding the command
}

// outcome is the result of one command, with the information needed to write the command's audit
// records.
type outcome struct {
	Result
	versions []uint32 // the secret version to report in each of the command's audit records
	detail   string   // Detail text for an audit record that Apply generates itself (see Kind.Action)
	// withheld has one element for each of the command's audit records. An element is true if that
	// record's secret was readable, but was not returned because another read in the same command
	// failed.
	withheld []bool
	// replaced is true if the command is a client's retry, and its result replaces the stored
	// result of the original request.
	replaced bool
	note     string // text that Apply appends to the audit record's detail
}

func reject(code Code) outcome { return outcome{Result: Result{Code: code}} }
func done() outcome            { return outcome{Result: Result{Code: CodeOK}} }

func wroteVersion(version uint32) outcome {
	return outcome{Result: Result{Code: CodeOK, Version: version}, versions: []uint32{version}}
}

func superseded(object string) outcome {
	return outcome{Result: Result{Code: CodeSuperseded, Changed: object}}
}

// apply applies the current command. Its changes become visible to later commands in the entry only
// if it succeeds.
func (t *tx) apply() Result {
	if t.err != nil && (t.kind == nil || len(t.cmd.Audits) > MaxRefs) {
		return Result{Code: CodeInvalid, Index: t.index, Time: t.time}
	}
	out := t.decide()
	if out.Code == CodeOK {
		if exceeded := t.checkQuota(); exceeded != nil {
			out = outcome{Result: Result{Code: CodeLimit, Value: exceeded}}
		}
	}
	// t.checked caches the objects that checkReads last found unchanged. Any command other than
	// ReadVersions may have changed those objects, so clear the cache.
	if _, read := t.cmd.Body.(*ReadVersions); !read || t.first {
		t.checked = nil
	}
	if out.Index == 0 {
		out.Index = t.index
	}
	if out.Code == CodeOK {
		t.recordAuthors()
		t.accept()
	} else {
		t.discard()
	}
	if (!out.Duplicate || out.replaced) && t.deduplicates() && isFinal(out.Code) {
		t.storeResult(&out)
	}
	if t.first {
		t.recheckEntryTime()
	}
	out.Time = t.time
	switch out.Code {
	case CodeSuperseded, CodeFenced, CodeClock:
		// Write no audit records. Nothing has changed, and the command will be retried and audited
		// then.
	default:
		out.Audit = t.audit.Size()
		t.writeAuditRecords(&out)
		t.countActivity(&out)
	}
	return out.Result
}

// decide runs the checks common to all commands, and then applies the command's body.
func (t *tx) decide() outcome {
	cmd := &t.cmd
	if cmd.Term != 0 && cmd.Term != t.term {
		return reject(CodeFenced)
	}
	if _, jump := t.kind.Body.(*ClockJump); t.timeTooFar && !(t.first && jump) {
		return reject(CodeClock)
	}
	if len(cmd.Audits) > MaxRefs {
		cmd.Audits = nil
		return reject(CodeInvalid)
	}
	if t.err != nil || !t.wellFormed() {
		return reject(CodeInvalid)
	}
	cluster := t.cluster()
	if _, genesis := cmd.Body.(*Genesis); cluster == nil && !genesis {
		return reject(CodeInvalid)
	}
	if max(t.kind.Since, bodySince(cmd.Body)) > t.level() {
		return reject(CodeLevel)
	}
	t.firstAttempt = nil
	if t.deduplicates() {
		if out := t.replayResult(); out.Code != 0 {
			return out
		}
	}
	if out := t.checkReads(cmd.Reads); out.Code != CodeOK {
		return out
	}
	if cluster != nil && cluster.Sealed && !t.kind.WhileSealed {
		return reject(CodeSealed)
	}
	if cmd.Body == nil {
		return done()
	}
	return cmd.Body.apply(t)
}

// wellFormed reports whether the current command passes all checks that do not depend on the stored
// state.
func (t *tx) wellFormed() bool {
	cmd := &t.cmd
	if cmd.Principal == "" || !isPath(cmd.Principal) || len(cmd.Reads) > MaxRefs {
		return false
	}
	for i := range cmd.Reads {
		if name := cmd.Reads[i].Object; name == "" || len(name) > 4*MaxName || !kindOf(name).readable {
			return false
		}
	}
	if t.kind.Unaudited {
		// Commands of this kind never have audit records. If the command supplies any, they are
		// forged.
		return len(cmd.Audits) == 0
	}
	if len(cmd.Audits) == 0 {
		return false
	}
	if t.kind.Action != "" && len(cmd.Audits) != 1 {
		return false
	}
	for i := range cmd.Audits {
		switch cmd.Audits[i].Decision {
		case Allowed:
			switch cmd.Audits[i].Action {
			case ActionGenesis, ActionJoin, ActionApprove, ActionRemove, ActionBackup, ActionRestore, ActionRecover:
				if t.kind.Action == "" {
					return false
				}
			}
		case Denied, Failed:
			if cmd.Body != nil {
				return false
			}
		default:
			return false
		}
	}
	return true
}

// checkReads implements optimistic concurrency control. The `reads` argument lists the objects that
// the proposer read to build the command. If any of them has changed since, checkReads rejects the
// command, and the proposer must build it again. This includes changes by earlier commands in the
// same Raft entry.
func (t *tx) checkReads(reads []Read) outcome {
	checked := reads
	for i := range reads {
		if i < len(t.checked) && t.checked[i] == reads[i] {
			continue
		}
		o := t.lookup(reads[i].Object)
		index := uint64(0)
		if o != nil {
			index = o.(indexed).changed()
		}
		if token, ok := o.(*storedToken); ok && token.Token.Expires <= t.time {
			if !t.allowedAfterExpiry(token) {
				return reject(CodeExpired)
			}
			// The token has expired, but the current command is still allowed to use it. Don't
			// cache this check, because the next command may require an unexpired token.
			checked = nil
		}
		if o != nil && !alive(t, o) {
			index = 0
		}
		if index != reads[i].Index {
			return superseded(reads[i].Object)
		}
	}
	t.checked = checked
	return done()
}
