package secret

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// maxListed is the number of consumers that the timeline names per version.
const maxListed = 8

type consumer = hizov1.ListConsumersResponse_Consumer

// Rotating reports whether a rotation is requested or in progress, including its grace period.
func (s *secret) Rotating() bool { return s.Rotation != nil && s.Rotation.GetStage() != "idle" }

// InGracePeriod reports whether a rotation has made its version current, but not retired the old one.
func (s *secret) InGracePeriod() bool {
	return s.Rotation.GetStage() == "promoted" || s.Rotation.GetStage() == "retiring"
}

// Schedule returns when the rotation runs, such as "every 30 days".
func (s *secret) Schedule() string {
	if cron := s.Rotation.GetCron(); cron != "" {
		return fmt.Sprintf("at %s (%s)", cron, cmp.Or(s.Rotation.GetZone(), "UTC"))
	}
	return "every " + durationText(s.Rotation.GetEverySeconds())
}

// durationText formats seconds in the largest unit that divides them.
func durationText(seconds int64) string {
	switch {
	case seconds == 0, seconds%60 != 0:
		return fmt.Sprint(seconds, " s")
	case seconds%3600 != 0:
		return fmt.Sprint(seconds/60, " min")
	case seconds%86400 != 0, seconds == 86400:
		return fmt.Sprint(seconds/3600, " h")
	}
	return fmt.Sprint(seconds/86400, " days")
}

// consumers returns the first page of the secret's consumers, or nil if the viewer may not list them.
func (s *secret) consumers(r *frame.Request) (*hizov1.ListConsumersResponse, error) {
	list, err := hizov1.NewWatchServiceClient(r.Conn).ListConsumers(r.Ctx,
		&hizov1.ListConsumersRequest{Vault: s.Vault, Path: s.Path})
	return list, unlessHidden(err)
}

// timeline shows the rotation attempt in progress, or else the last one.
type timeline struct {
	*secret
	History []*hizov1.Attempt // newest first
	Last    *hizov1.Attempt   // nil while an attempt is in progress, and before the first
	Steps   []step

	// The remaining fields are set only during the grace period.
	Old, New  consumerGroup
	Total     int  // consumers in both groups
	Truncated bool // there are more consumers, which are not counted
}

type step struct {
	Name, Note string
	Unix       int64 // shown instead of Note
	Done       bool
	Current    bool
}

type consumerGroup struct {
	Listed      []*consumer
	Count, More int
}

func (g *consumerGroup) add(c *consumer) {
	if g.Count++; g.Count <= maxListed {
		g.Listed = append(g.Listed, c)
	} else {
		g.More++
	}
}

func loadTimeline(r *frame.Request, s *secret) (*timeline, error) {
	history, err := hizov1.NewRotationServiceClient(r.Conn).History(r.Ctx,
		&hizov1.RotationRequest{Vault: s.Vault, Path: s.Path})
	if unlessHidden(err) != nil {
		return nil, err
	}
	t := &timeline{secret: s, History: history.GetAttempts()}
	if !s.Rotating() && len(t.History) > 0 {
		t.Last = t.History[0]
	}
	if s.InGracePeriod() {
		list, err := s.consumers(r)
		if err != nil {
			return nil, err
		}
		for _, c := range list.GetConsumers() {
			switch {
			case c.GetStale(), c.GetVersion() == 0: // the rotation does not wait for these
			case c.GetVersion() < s.Rotation.GetVersion():
				t.Old.add(c)
			default:
				t.New.add(c)
			}
		}
		t.Total, t.Truncated = t.Old.Count+t.New.Count, list.GetNext() != ""
	}
	t.Steps = t.steps()
	return t, nil
}

// stages holds the stage of a rotation during which each step runs.
var stages = []string{"requested", "staged", "applied", "verified", "promoted", "retiring"}

// stepTimes is implemented by the attempt in progress and by finished ones.
type stepTimes interface {
	GetStartedUnix() int64
	GetAppliedUnix() int64
	GetVerifiedUnix() int64
	GetPromotedUnix() int64
}

// steps returns nil if no attempt is progressing, and the last one did not finish.
func (t *timeline) steps() []step {
	r := t.Rotation
	at, old := slices.Index(stages, r.GetStage()), r.GetOldVersion()
	times, ended := stepTimes(r), int64(0)
	if a := t.Last; a.GetOutcome() == "finished" && r.GetFailure() == "" {
		at, old, times, ended = len(stages), a.GetOldVersion(), a, a.GetEndedUnix()
	}
	if at < 0 {
		return nil
	}
	steps := []step{
		{Name: "Stage", Unix: times.GetStartedUnix()}, {Name: "Apply", Unix: times.GetAppliedUnix()},
		{Name: "Verify", Unix: times.GetVerifiedUnix()}, {Name: "Promote", Unix: times.GetPromotedUnix()},
		{Name: "Grace period"}, {Name: "Retire", Unix: ended},
	}
	grace, retire := &steps[4], &steps[5]
	if old != 0 {
		retire.Name += fmt.Sprint(" v", old)
	}
	for i := range steps {
		switch s := &steps[i]; {
		case i < at:
			s.Done, s.Note = true, "Done"
		case i == at && r.GetFailure() != "":
			s.Current, s.Note = true, "Failed"
		case i == at:
			s.Current, s.Note = true, "In progress"
		}
	}
	if grace.Current {
		if retire.Unix = r.GetRetiresUnix(); t.Old.Count > 0 {
			grace.Note = display.Plural(t.Old.Count, "consumer") + " left"
		}
	}
	return steps
}

func loadRotationTab(r *frame.Request, s *secret) (frame.Page, error) {
	if s.Rotation == nil {
		return frame.Page{Data: &timeline{secret: s}, Commands: []string{
			frame.Command("hizo rotation set", s.Name, "--every", "30d", "--target", "generated", "--field", "FIELD"),
		}}, nil
	}
	t, err := loadTimeline(r, s)
	page := frame.Page{Data: t, Commands: []string{
		frame.Command("hizo rotation status", s.Name), frame.Command("hizo rotation history", s.Name),
	}}
	if s.Engineer {
		page.Commands = append(page.Commands, frame.Command("hizo rotation run", s.Name, "--wait"))
	}
	return page, err
}
