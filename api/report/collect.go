package report

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/audit"
)

const (
	day        = 24 * time.Hour
	maxAgeDays = 90 // an older secret without a rotation is an exception
)

// DefaultPeriod is the length of the period if its start is not given.
const DefaultPeriod = 90 * day

// Request selects what to report on.
type Request struct {
	Vault string
	// Since and Until bound the period, in Unix milliseconds. The defaults are 90 days before Until,
	// and now.
	Since, Until int64
	// Verify verifies the cluster's audit log. It returns a *VerifyFailure if the log is invalid.
	Verify func() (audit.Report, error)
	OnNode bool // whether a node runs Verify, which makes the verification not independent
}

// ErrEmptyPeriod means that the period of a Request does not begin in the past, before its end.
var ErrEmptyPeriod = errors.New("the period is empty")

// VerifyFailure means that the audit log was read and is invalid.
type VerifyFailure struct{ Err error }

func (e *VerifyFailure) Error() string { return "NOT VERIFIED: " + e.Err.Error() }

type collector struct {
	*Report
	ctx     context.Context
	conn    grpc.ClientConnInterface
	req     Request
	secrets []*hizov1.ListSecretsResponse_Item
	maxAge  time.Duration // the vault's maximum age, or 0
	fromLog []*Section    // the sections that were filled from audit records
}

// Collect makes a report. Only the first page of each list is audited, so the number of audit
// records does not depend on the vault's size. Collect fails if the caller cannot list the vault's
// secrets. Any other failure is recorded in the section that it affects.
func Collect(ctx context.Context, conn grpc.ClientConnInterface, req Request) (*Report, error) {
	me, err := hizov1.NewAuthServiceClient(conn).WhoAmI(ctx, &hizov1.WhoAmIRequest{})
	if err != nil {
		return nil, err
	}
	now := time.Now().UTC()
	c := &collector{ctx: ctx, conn: conn, req: req, Report: &Report{
		Vault: req.Vault, Cluster: me.GetClusterId(), Until: now, Created: now, By: me.GetPrincipal(),
	}}
	if req.Until != 0 && req.Until < now.UnixMilli() {
		c.Until = time.UnixMilli(req.Until).UTC()
	}
	c.Since = time.UnixMilli(cmp.Or(req.Since, c.Until.Add(-DefaultPeriod).UnixMilli())).UTC()
	if !c.Since.Before(c.Until) {
		return nil, ErrEmptyPeriod
	}
	for list := (&hizov1.ListSecretsRequest{Vault: req.Vault}); ; {
		page, err := hizov1.NewSecretServiceClient(conn).List(ctx, list)
		if err != nil {
			return nil, err
		}
		c.maxAge = time.Duration(page.GetMaxAgeSeconds()) * time.Second
		if c.secrets = append(c.secrets, page.GetItems()...); !page.GetMore() {
			break
		}
		list.After, list.Continuation = c.secrets[len(c.secrets)-1].GetPath(), page.GetContinuation()
	}
	c.ages()
	c.permissions()
	c.usage()
	c.verification()
	members, err := hizov1.NewClusterServiceClient(conn).Members(ctx, &hizov1.MembersRequest{})
	c.seals(members, err)
	c.backups(members, err)
	for _, s := range c.Sections {
		slices.SortStableFunc(s.Rows, func(a, b Row) int {
			return min(len(b.text(exception)), 1) - min(len(a.text(exception)), 1)
		})
	}
	return c.Report, ctx.Err()
}

func (c *collector) section(id, title, columns, about string) *Section {
	s := &Section{
		ID: id, Title: title, About: about, Status: Complete,
		Gaps: []string{}, Columns: strings.Fields(columns), Rows: []Row{},
	}
	c.Sections = append(c.Sections, s)
	return s
}

func (c *collector) ages() {
	old := fmt.Sprintf("secrets older than %d days without a rotation (the vault has no maximum age)", maxAgeDays)
	if c.maxAge != 0 {
		old = fmt.Sprintf("secrets older than the vault's maximum age of %.4g days", c.maxAge.Hours()/24)
	}
	s := c.section("ages", "Age and rotation",
		"secret exception age_days owner expires last_used rotation next_rotation",
		"As of today. The age is that of the current version's oldest field. The last use can be a day later than "+
			"shown. Exceptions are rotations that fail, are overdue or are paused, fields that have expired or "+
			"expire within 30 days, and "+old+".")
	rotationOf := map[string]*hizov1.Rotation{}
	for list := (&hizov1.ListRotationsRequest{Vault: c.Vault, After: new("")}); ; {
		page, err := hizov1.NewRotationServiceClient(c.conn).List(c.ctx, list)
		if err != nil {
			s.fail(err)
			return
		}
		for _, r := range page.GetRotations() {
			rotationOf[r.GetPath()] = r
		}
		if list.After, list.Continuation = new(page.GetNext()), page.GetContinuation(); page.GetNext() == "" {
			break
		}
	}
	limits := []int{30, 90, 365}
	s.chart = chart{"Secrets by age", []bar{
		{label: "up to 30 days"}, {label: "31 to 90 days"}, {label: "91 to 365 days"}, {label: "over 365 days"},
	}}
	oldestFirst := slices.SortedStableFunc(slices.Values(c.secrets), func(a, b *hizov1.ListSecretsResponse_Item) int {
		return cmp.Compare(a.GetOldestFieldUnix(), b.GetOldestFieldUnix())
	})
	for _, secret := range oldestFirst {
		name, r := c.Vault+"/"+secret.GetPath(), rotationOf[secret.GetPath()]
		if secret.GetOldestFieldUnix() == 0 {
			s.add(name, "has no readable version", "", secret.GetOwner())
			continue
		}
		age := max(0, int(c.Created.Sub(time.Unix(secret.GetOldestFieldUnix(), 0))/day))
		bucket, _ := slices.BinarySearch(limits, age)
		s.chart.bars[bucket].value++
		schedule, next := "none", ""
		if r != nil {
			schedule = r.GetTarget() + ", " + display.Schedule(r)
		}
		if r.GetNextRunUnix() != 0 && !r.GetPaused() {
			next = formatDate(r.GetNextRunUnix())
		}
		problems := slices.DeleteFunc([]string{dueText[secret.GetDue()], c.ageException(age, r)},
			func(text string) bool { return text == "" })
		s.add(name, strings.Join(problems, "; "), age, secret.GetOwner(), formatDate(secret.GetExpiresUnix()),
			formatDate(secret.GetLastUsedUnix()), schedule, next)
	}
	s.Summary = fmt.Sprintf("%s, %d with a rotation.", display.Plural(len(c.secrets), "secret"), len(rotationOf))
}

// dueText describes the values of ListSecretsResponse.Item.due.
var dueText = map[string]string{
	"expired": "a field has expired", "old": "older than the maximum age", "soon": "a field expires soon",
}

// ageException describes what needs attention about a secret, or returns "". The rotation may be nil.
func (c *collector) ageException(ageDays int, r *hizov1.Rotation) string {
	switch {
	case r.GetFailure() != "":
		return "rotation failed: " + r.GetFailure()
	case r.GetPaused():
		return "rotation is paused"
	case r.GetOverdue():
		return "rotation is overdue"
	case r.GetDryRunFailure() != "":
		return "rotation's dry run failed: " + r.GetDryRunFailure()
	case r == nil && c.maxAge == 0 && ageDays > maxAgeDays:
		return fmt.Sprintf("older than %d days, no rotation", maxAgeDays)
	}
	return ""
}

func (c *collector) permissions() {
	s := c.section("permissions", "Who can access", "secret principal action through conditions",
		"These are today's permissions, not those of the period. "+c.Vault+"/* stands for every secret in the vault. "+
			"SecurityEngineers can grant more. The single sign-on provider knows the members of a group, "+
			"and a share extends to the other vault's SecurityEngineers and the jobs that they choose.")
	var secrets []*hizov1.WhoCanResponse_Secret
	for who := (&hizov1.WhoCanRequest{Resource: c.Vault + "/", After: new("")}); ; {
		page, err := hizov1.NewPolicyServiceClient(c.conn).Who(c.ctx, who)
		if err != nil {
			s.fail(err)
			return
		}
		secrets = append(secrets, page.GetSecrets()...)
		if who.After, who.Continuation = new(page.GetNext()), page.GetContinuation(); page.GetNext() == "" {
			break
		}
	}
	type permission struct{ principal, action, through, conditions string }
	permissionOf := func(p *hizov1.AccessPath) permission {
		return permission{
			p.GetPrincipal(), p.GetAction(), p.GetKind() + " " + p.GetName(), strings.Join(p.GetDependsOn(), ", "),
		}
	}
	permissions, secretsWith, reach := map[string][]permission{}, map[permission]int{}, map[string]int{}
	truncated := 0
	for _, secret := range secrets {
		seen, principals := map[permission]bool{}, map[string]bool{}
		for _, p := range secret.GetPaths() {
			if r := permissionOf(p); !seen[r] {
				seen[r], principals[r.principal] = true, true
				permissions[secret.GetPath()] = append(permissions[secret.GetPath()], r)
				secretsWith[r]++
			}
		}
		for p := range principals {
			reach[p]++
		}
		if secret.GetOmitted() > 0 {
			truncated++
		}
	}
	all := len(secrets)
	if all > 1 {
		for _, r := range permissions[secrets[0].GetPath()] {
			if secretsWith[r] == all {
				s.add(c.Vault+"/*", r.principal, r.action, r.through, r.conditions)
			}
		}
	}
	for _, secret := range secrets {
		name := c.Vault + "/" + secret.GetPath()
		for _, r := range permissions[secret.GetPath()] {
			if all == 1 || secretsWith[r] < all {
				s.add(name, r.principal, r.action, r.through, r.conditions)
			}
		}
		if n := secret.GetOmitted(); n > 0 {
			s.add(name, fmt.Sprintf("and %d more", n))
		}
	}
	if truncated > 0 {
		s.gap("The list is truncated for %s. `hizo policy who --action` lists one action at a time.",
			display.Plural(truncated, "secret"))
	}
	s.Summary = atLeast(s, display.Plural(len(reach), "principal")+" with access to the vault's secrets today.")
	s.chart = topChart("Secrets that each principal can access", reach)
}

// atLeast qualifies a summary that starts with a number, if the section has gaps.
func atLeast(s *Section, summary string) string {
	if s.Status != Complete {
		return "At least " + summary
	}
	return summary
}

// topChart returns a chart of the ten largest values.
func topChart(title string, values map[string]int) chart {
	const most = 10
	var bars []bar
	for _, label := range slices.Sorted(maps.Keys(values)) {
		bars = append(bars, bar{label, values[label]})
	}
	slices.SortStableFunc(bars, func(a, b bar) int { return cmp.Compare(b.value, a.value) })
	if len(bars) > most {
		return chart{fmt.Sprintf("%s (top %d of %d)", title, most, len(bars)), bars[:most]}
	}
	return chart{title, bars}
}

func (c *collector) verification() {
	s := c.section("verification", "Audit log verification", "item value exception",
		"Verification checks the cluster's retained log against the trust file, up to the newest signed "+
			"checkpoint. Later records are not signed yet. Only a checkpoint stored outside the cluster shows "+
			"whether the log was rolled back.")
	r, err := c.req.Verify()
	if failure, ok := errors.AsType[*VerifyFailure](err); ok {
		c.Invalid, s.Summary = failure, "NOT VERIFIED. Do not rely on the sections about the period."
		s.add("result", "NOT VERIFIED", failure.Err.Error())
		for _, section := range c.fromLog {
			section.gap("The audit log failed verification, so records may be missing or changed.")
		}
		return
	} else if err != nil {
		s.fail(err)
		s.Summary = "Not checked."
		return
	}
	if c.req.OnNode {
		s.About += " This report comes from the web UI, so the cluster has verified its own log. " +
			"`hizo audit report` verifies it independently."
	}
	if r.First > 0 && (r.Records == 0 || r.FirstTime >= c.Since.UnixMilli()) {
		s.gap("Records before number %d are beyond retention. `hizo audit verify DIRECTORY` verifies the archive.",
			r.First)
	}
	few := ""
	if len(r.State.Signers) < 3 {
		few = "fewer than 3 nodes sign the log"
	}
	s.add("first record", fmt.Sprintf("number %d, %s", r.First, formatMilli(r.FirstTime)))
	s.add("newest checkpoint", fmt.Sprintf("%d records, %s", r.State.Size, formatMilli(r.State.Time)))
	s.add("nodes that can sign", len(r.State.Signers), few)
	s.Summary = fmt.Sprintf("%s verified, up to %s.", display.Plural(int(r.Records), "record"), formatMilli(r.State.Time))
}

func (c *collector) seals(members *hizov1.MembersResponse, err error) {
	s := c.section("seals", "Node seals", "node seal exception",
		"As of today. The seal protects a node's key. For an HSM, a TPM or a KMS, this report cannot tell hardware "+
			"from an emulator such as SoftHSM.")
	if err != nil {
		s.fail(err)
		return
	}
	kinds := map[string]int{}
	for _, m := range members.GetMembers() {
		kind := cmp.Or(m.GetSealKind(), "unknown")
		kinds[kind]++
		s.add(m.GetId(), kind, map[string]string{
			"software": "the key is not protected by hardware", "unknown": "the node has reported no seal",
		}[kind])
	}
	var parts []string
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		parts = append(parts, fmt.Sprint(kinds[kind], " ", kind))
	}
	s.Summary = display.Plural(len(s.Rows), "node") + ": " + strings.Join(parts, ", ") + "."
}

func (c *collector) backups(members *hizov1.MembersResponse, membersErr error) {
	s := c.section("backups", "Backups", "backup created bytes exception",
		"Backups of the whole cluster that were made in the period and are still in the leader's destination. "+
			"The list comes from the files' headers. It does not show that a restore was tested.")
	list, err := hizov1.NewBackupServiceClient(c.conn).ListBackups(c.ctx, &hizov1.ListBackupsRequest{})
	if status.Code(err) == codes.InvalidArgument {
		s.Summary = "No backup destination is configured."
		s.add("", "", "", messageOf(err))
		return
	} else if err != nil {
		s.fail(err)
		return
	}
	n := 0
	for _, b := range list.GetBackups() {
		if at := time.UnixMilli(b.GetCreatedUnixMs()); b.GetProblem() != "" {
			s.add(b.GetName(), "", b.GetSize(), b.GetProblem())
		} else if !at.Before(c.Since) && at.Before(c.Until) {
			n++
			s.add(b.GetName(), formatTime(at), b.GetSize())
		}
	}
	if n == 0 {
		s.add("", "", "", "the destination has no backup from the period")
	}
	s.Summary = display.Plural(n, "backup") + " from the period."
	switch verified := members.GetVerifiedBackupUnix(); {
	case membersErr != nil:
		s.gap("The time of the newest verified backup could not be read: %s", messageOf(membersErr))
	case verified == 0:
		s.add("", "", "", "no backup has been read back and verified")
	default:
		s.Summary += " The newest verified backup is of " + formatUnix(verified) + "."
	}
}
