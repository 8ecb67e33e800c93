package audit

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/report"
	"github.com/hizo/hizo/api/web/internal/frame"
	"github.com/hizo/hizo/cluster/audit"
)

// maxReports is the number of reports that a node creates at the same time. Each is held in memory.
const maxReports = 2

type reportForm struct {
	frame.Viewer
	Vaults       []string
	Vault, Since string
	ReadsLog     bool
}

func reportVaults(r *frame.Request) ([]string, error) {
	return r.Vaults(policy.Auditor, policy.SecurityEngineer)
}

func loadReportForm(r *frame.Request) (frame.Page, error) {
	vaults, err := reportVaults(r)
	v := reportForm{
		Viewer: r.Viewer, Vaults: vaults, ReadsLog: r.HasRole(policy.Auditor),
		Since: time.Now().UTC().Add(-report.DefaultPeriod).Format(time.DateOnly),
	}
	if slices.Contains(vaults, r.Get("vault")) {
		v.Vault = r.Get("vault")
	}
	return frame.Page{
		Title: "Audit report", Subtitle: "Permissions, accesses and secret ages", Data: v,
		Commands: []string{
			frame.Command("hizo audit report", cmp.Or(v.Vault, "VAULT"), "--trust", "trust.txt", "-o", "report.html"),
		},
	}, err
}

// reportRequestOf reads the form of the dialog "audit-report".
func reportRequestOf(r *frame.Request) (req report.Request, err error) {
	req = report.Request{Vault: r.Get("vault"), OnNode: true}
	if report.Formats["."+r.Get("format")] == nil {
		return req, frame.InvalidField("format", "Choose HTML, CSV or JSON.")
	}
	if req.Since, err = timeOf(r, "since"); err != nil {
		return req, err
	}
	if req.Until, err = timeOf(r, "until"); err != nil {
		return req, err
	}
	if req.Since >= time.Now().UnixMilli() || req.Until != 0 && req.Since >= req.Until {
		return req, frame.InvalidField("since", "The start must be in the past, and before the end.")
	}
	if r.Get("trust") == "" {
		req.Verify = func() (audit.Report, error) { return audit.Report{}, errors.New("no trust file was given") }
		return req, nil
	}
	trust, err := audit.ParseTrust(r.Get("trust"))
	if err != nil {
		return req, frame.InvalidField("trust", "This is not the trust file that `hizo cluster init` wrote.")
	}
	req.Verify = func() (audit.Report, error) { return verifyLog(r, trust) }
	return req, nil
}

// verifyLog verifies the whole log, as `hizo audit verify` does.
func verifyLog(r *frame.Request, trust audit.Trust) (audit.Report, error) {
	export, err := openExport(r)
	if err != nil {
		return audit.Report{}, err
	}
	verified, err := audit.Verify(export, trust.InitialState())
	if _, forged := errors.AsType[*audit.VerifyError](err); forged {
		return verified, &report.VerifyFailure{Err: err}
	}
	if err == nil && (verified.State.Size == 0 || verified.Unsigned > 0) {
		return verified, &report.VerifyFailure{Err: errors.New("the export does not end at a signed checkpoint")}
	}
	return verified, err
}

// checkReportForm validates the form before it sends the browser to the download. A mistake thus
// marks its field, and never gets into a URL.
func checkReportForm(r *frame.Request) (frame.Outcome, error) {
	vaults, err := reportVaults(r)
	if err != nil {
		return frame.Outcome{}, err
	}
	if !slices.Contains(vaults, r.Get("vault")) {
		return frame.Outcome{}, frame.InvalidField("vault", "Choose a vault.")
	}
	var pairs []string
	for _, key := range []string{"vault", "since", "until", "format", "trust"} {
		pairs = append(pairs, key, r.Get(key))
	}
	_, err = reportRequestOf(r)
	return frame.Outcome{Go: frame.URL("/audit/report", pairs...)}, err
}

// reporter creates reports.
type reporter struct{ slots *frame.Slots }

func (p reporter) download(w http.ResponseWriter, r *frame.Request) error {
	req, err := reportRequestOf(r)
	if err != nil {
		return err
	}
	collected, err := p.collect(r, req)
	if err != nil {
		return err
	}
	extension := "." + r.Get("format")
	content, err := report.Formats[extension](collected)
	if err != nil {
		return err
	}
	name := fmt.Sprintf("audit-report-%s-%s%s", req.Vault, collected.Created.Format(time.DateOnly), extension)
	return sendFile(w, name, content)
}

func (p reporter) collect(r *frame.Request, req report.Request) (*report.Report, error) {
	if err := r.Authenticate(); err != nil {
		return nil, err
	}
	release, err := p.slots.Acquire(r.Ctx, r.Me.GetPrincipal())
	if err != nil {
		return nil, err
	}
	defer release()
	return report.Collect(r.Ctx, r.Conn, req)
}
