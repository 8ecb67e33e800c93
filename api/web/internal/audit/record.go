package audit

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
	"github.com/hizo/hizo/cluster/audit"
)

// checkpointEvery is the default of cluster.Config.CheckpointEvery, in seconds.
const checkpointEvery = 10

type record struct{ *hizov1.AuditRecord }

// Unix returns the record's time in seconds.
func (r record) Unix() int64 { return r.TimeUnixMs / 1000 }

// Result returns the decision, or the outcome if the request was allowed but had no effect.
func (r record) Result() string {
	if r.Decision == "allowed" && r.Outcome != "ok" {
		return r.Outcome
	}
	return r.Decision
}

// Tone returns the CSS class for Result.
func (r record) Tone() string {
	return cmp.Or(map[string]string{"allowed": "good", "denied": "bad"}[r.Result()], "warn")
}

type recordView struct {
	Record record
	// Parts lists the further actions in the record, such as each secret that a job received at its
	// start.
	Parts []audit.Part
	Proof string // inclusion proof as JSON; empty until a signed checkpoint covers the record
	Due   int64  // Unix time by which a checkpoint should cover the record

	Signed  bool   // whether the record has a passkey signature
	Passkey string // ID of the passkey; empty if the signature is invalid
}

func loadRecord(r *frame.Request) (frame.Page, error) {
	sequence, err := sequenceOf(r, "sequence")
	if err != nil {
		return frame.Page{}, err
	}
	v, err := prove(r, sequence)
	if frame.ReasonOf(err) == hizov1.ReasonNotFound {
		v, err = findUnproven(r, sequence, err)
	}
	if err != nil {
		return frame.Page{}, err
	}
	commands := []string{fmt.Sprintf("hizo audit prove %d --state state.json", sequence)}
	if v.Signed = v.Record.Claims[passkey.Claim] != ""; v.Signed {
		commands = append(commands, fmt.Sprint("hizo user passkey verify ", sequence))
		if _, id, err := passkey.VerifyRecord(v.Record.AuditRecord); err == nil {
			v.Passkey = id
		}
	}
	return frame.Page{Title: fmt.Sprint("Record ", sequence), Data: v, Script: "checker.js", Commands: commands}, nil
}

func prove(r *frame.Request, sequence uint64) (recordView, error) {
	proof, err := hizov1.NewAuditServiceClient(r.Conn).Prove(r.Ctx, &hizov1.ProveRequest{Sequence: sequence})
	if err != nil {
		return recordView{}, err
	}
	leaf, err := audit.ParseLeaf(proof.GetLeaf())
	if err != nil {
		return recordView{}, err
	}
	text, err := protojson.Marshal(proof)
	return recordView{Record: record{proof.GetRecord()}, Parts: leaf.Parts, Proof: string(text)}, err
}

// findUnproven loads a record that is newer than the newest checkpoint. proveErr is the error that
// prove has returned for it.
func findUnproven(r *frame.Request, sequence uint64, proveErr error) (recordView, error) {
	found, err := hizov1.NewAuditServiceClient(r.Conn).Search(r.Ctx,
		&hizov1.SearchRequest{Before: sequence + 1, Limit: 1})
	if len(found.GetRecords()) == 0 {
		return recordView{}, cmp.Or(err, proveErr)
	}
	slices.Reverse(found.Records) // Search returns a record's parts before the record
	v := recordView{Record: record{found.Records[0]}}
	if v.Record.Sequence != sequence {
		return v, frame.Invalid("The audit log has no such record yet. Choose a record in the audit log.")
	}
	v.Due = v.Record.Unix() + checkpointEvery + 1
	for _, p := range found.Records[1:] {
		v.Parts = append(v.Parts, audit.Part{
			Action: p.Action, Resource: p.Resource, Version: p.Version, Detail: p.Detail,
		})
	}
	return v, nil
}
