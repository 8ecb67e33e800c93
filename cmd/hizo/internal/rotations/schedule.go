package rotations

import (
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// FormatDuration formats a number of seconds as a duration without trailing zero units, such as 24h
// instead of 24h0m0s.
func FormatDuration(seconds int64) string {
	text := cli.FormatSeconds(seconds)
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// FormatSchedule formats the schedule of a rotation.
func FormatSchedule(r *hizov1.Rotation) string {
	text := "every " + FormatDuration(r.GetEverySeconds())
	if r.GetCron() != "" {
		text = r.GetCron()
	}
	if r.GetZone() != "" {
		text += " " + r.GetZone()
	}
	if r.GetWindow() != "" {
		text += ", in " + r.GetWindow()
	}
	return text
}
