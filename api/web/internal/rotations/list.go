package rotations

import (
	"cmp"
	"math"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// state summarizes a rotation. The most urgent state comes first.
type state int

const (
	failing state = iota
	overdue
	dryRunFailed
	rotating
	paused
	scheduled
)

// badge is the data of the template "rotations-badge".
type badge struct{ Text, Tone, Icon string }

var stateBadges = [...]badge{
	failing:      {"Failing", "bad", "fail"},
	overdue:      {"Overdue", "bad", "clock"},
	dryRunFailed: {"Dry run failed", "warn", "warn"},
	rotating:     {"Rotating", "info", "rot"},
	paused:       {"Paused", "warn", "pause"},
	scheduled:    {"Scheduled", "good", "ok"},
}

// rotation adds what templates need to a rotation.
type rotation struct {
	*hizov1.Rotation
	frame.Viewer
}

// Name returns the name of the rotated secret.
func (r rotation) Name() string { return r.Vault + "/" + r.Path }

// MayChange reports whether the viewer may change the rotation.
func (r rotation) MayChange() bool { return mayChange(r.Viewer, r.Vault) }

// InProgress reports whether an attempt has begun and not yet ended.
func (r rotation) InProgress() bool { return r.Stage != "idle" && r.Stage != "requested" }

func (r rotation) state() state {
	switch {
	case r.Failure != "":
		return failing
	case r.Overdue:
		return overdue
	case r.Stage != "idle":
		return rotating
	case r.DryRunFailure != "":
		return dryRunFailed
	case r.Paused:
		return paused
	}
	return scheduled
}

// Badge returns the rotation's state.
func (r rotation) Badge() badge { return stateBadges[r.state()] }

// Server returns the address or the program that the options name, or "".
func (r rotation) Server() string {
	return cmp.Or(r.Options["host"], r.Options["master"], r.Options["url"], r.Options["iam"], r.Options["command"])
}

// Interval returns the interval between rotations, or "" for a cron schedule.
func (r rotation) Interval() string {
	if r.Cron != "" {
		return ""
	}
	return frame.Interval(r.EverySeconds)
}

// problem is the cause of a rotation's state, and the action that can fix it.
type problem struct {
	Cause  string
	Action frame.Link
}

// Problem returns nil if the rotation needs no attention.
func (r rotation) Problem() *problem {
	action := func(text, dialog string) frame.Link {
		return frame.Link{Text: text, URL: r.Dialog(dialog, "name", r.Name())}
	}
	switch r.state() {
	case failing:
		if r.NeedsReset() {
			return &problem{r.Failure, action("Reset", "rotate")}
		} else if r.InProgress() {
			return &problem{r.Failure, action("Retry now", "rotate")}
		}
		return &problem{r.Failure, action("Check settings", "rotation")}
	case overdue:
		return &problem{"The scheduled rotation has not started.", action("Rotate now", "rotate")}
	case dryRunFailed:
		return &problem{r.DryRunFailure, action("Check settings", "rotation")}
	}
	return nil
}

// NeedsReset reports whether the target advises a reset, because it rejects the current value.
func (r rotation) NeedsReset() bool { return !r.InProgress() && strings.Contains(r.Failure, "--reset") }

var rotationTable = frame.Table[rotation]{
	Placeholder: "Filter by secret or target",
	Text:        func(r rotation) string { return r.Name() + " " + r.Target + " " + r.Server() },
	Filters: []frame.Filter[rotation]{
		{Key: "failing", Label: "Failing", Match: func(r rotation) bool { return r.state() <= dryRunFailed }},
		{Key: "rotating", Label: "Rotating", Match: func(r rotation) bool { return r.state() == rotating }},
		{Key: "paused", Label: "Paused", Match: func(r rotation) bool { return r.Paused }},
	},
	Sorts: map[string]func(a, b rotation) int{
		"name":   frame.By(rotation.Name),
		"target": frame.By(func(r rotation) string { return r.Target }),
		"state":  frame.By(rotation.state),
		"next": frame.By(func(r rotation) int64 {
			if r.Paused {
				return math.MaxInt64
			}
			return r.NextRunUnix
		}),
	},
	DefaultSort: "state",
}

type listView struct {
	frame.Viewer
	Rows    []rotation
	List    *frame.List
	Count   int // before filters
	Creates bool
}

func loadList(r *frame.Request) (frame.Page, error) {
	var all []rotation
	for req := (&hizov1.ListRotationsRequest{Vault: r.CurrentVault()}); ; {
		page, err := hizov1.NewRotationServiceClient(r.Conn).List(r.Ctx, req)
		if err != nil {
			return frame.Page{}, err
		}
		for _, item := range page.Rotations {
			all = append(all, rotation{item, r.Viewer})
		}
		if req.After, req.Continuation = &page.Next, page.Continuation; page.Next == "" {
			break
		}
	}
	view := listView{Viewer: r.Viewer, Count: len(all), Creates: mayChange(r.Viewer, r.CurrentVault())}
	view.Rows, view.List = frame.Paginate(r, all, rotationTable)
	command := frame.Command("hizo rotation list", strings.Fields(r.CurrentVault())...)
	return frame.Page{Title: "Rotations", Commands: []string{command}, Data: view}, nil
}
