package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// listTimeout keeps an unreachable destination from holding up the page.
const listTimeout = 3 * time.Second

type backupsView struct {
	Creates  bool
	Verified int64 // Unix time of the newest verified backup
	Problems []problem

	Settings     *hizov1.ListBackupsResponse // nil if the backups could not be listed
	Unconfigured bool
	ListProblem  string // why the backups could not be listed
	Count        int
	Backups      []backup
	List         *frame.List
}

// Schedule describes when backups are created.
func (v *backupsView) Schedule() string { return describeSchedule(v.Settings.GetSchedule()) }

// Retention describes which backups are kept.
func (v *backupsView) Retention() string {
	count, age := v.Settings.GetKeep(), v.Settings.GetKeepForSeconds()
	switch {
	case count == 0 && age == 0:
		return "Unlimited"
	case age == 0:
		return display.Plural(count, "backup")
	case count == 0:
		return describeSeconds(age)
	}
	return describeSeconds(age) + ", at least " + display.Plural(count, "backup")
}

type backup struct{ *hizov1.Backup }

// Unix returns the backup's time in seconds.
func (b backup) Unix() int64 { return b.CreatedUnixMs / 1000 }

// SizeText returns the file's size with a unit.
func (b backup) SizeText() string { return display.Size(b.Size) }

var backupTable = frame.Table[backup]{
	Placeholder: "Filter by file name", Text: backup.GetName, DefaultSort: "-created",
	Filters: []frame.Filter[backup]{
		{Key: "unreadable", Label: "Unreadable", Match: func(b backup) bool { return b.Problem != "" }},
	},
	Sorts: map[string]func(a, b backup) int{
		"name": frame.By(backup.GetName), "created": frame.By(backup.GetCreatedUnixMs), "size": frame.By(backup.GetSize),
	},
}

func loadBackups(r *frame.Request) (page frame.Page, _ error) {
	members, err := hizov1.NewClusterServiceClient(r.Conn).Members(r.Ctx, &hizov1.MembersRequest{})
	if err != nil {
		return page, err
	}
	v := &backupsView{Verified: members.GetVerifiedBackupUnix()}
	if v.Problems, err = loadProblems(r, "backup"); err != nil {
		return page, err
	}
	ctx, cancel := context.WithTimeout(r.Ctx, listTimeout)
	defer cancel()
	var all []backup
	switch all, v.Settings, err = listBackups(ctx, r); {
	case err == nil:
	case ctx.Err() != nil:
		v.ListProblem = "The destination is slow to respond. The CLI waits longer."
	case frame.ReasonOf(err) == hizov1.ReasonInvalid:
		v.Unconfigured = true
	default:
		v.ListProblem = frame.ErrorMessage(err)
	}
	v.Creates, v.Count = r.HasRole(policy.Operator, policy.SecurityEngineer) && !v.Unconfigured, len(all)
	v.Backups, v.List = frame.Paginate(r, all, backupTable)
	for i, p := range v.Problems {
		if v.Creates && slices.Contains([]string{"backup.failing", "backup.overdue"}, p.Kind) {
			v.Problems[i].Submit = "create-backup"
			v.Problems[i].Action.Text = "Back up now"
		}
	}
	return frame.Page{Title: "Backups", Data: v, Commands: []string{
		"hizo backup list", "hizo backup create", "hizo backup verify FILE --trust trust.txt",
	}}, nil
}

// listBackups returns all backups, and the last page of the list.
func listBackups(ctx context.Context, r *frame.Request) (all []backup, _ *hizov1.ListBackupsResponse, _ error) {
	for req := (&hizov1.ListBackupsRequest{After: new("")}); ; {
		page, err := hizov1.NewBackupServiceClient(r.Conn).ListBackups(ctx, req)
		if err != nil {
			return nil, nil, err
		}
		for _, b := range page.GetBackups() {
			all = append(all, backup{b})
		}
		if req.After = new(page.GetNext()); page.GetNext() == "" {
			return all, page, nil
		}
	}
}

func createBackup(r *frame.Request) (frame.Outcome, error) {
	b, err := hizov1.NewBackupServiceClient(r.Conn).CreateBackup(r.Ctx, &hizov1.CreateBackupRequest{})
	return frame.Outcome{Message: "Created and verified `" + b.GetName() + "`."}, err
}
