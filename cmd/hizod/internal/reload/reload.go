// Package reload rereads settings of a running server when it receives SIGHUP.
package reload

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"
)

// Set holds the settings that can be reloaded. The zero value is empty and ready to use.
type Set struct {
	mu       sync.Mutex
	settings []setting
}

type setting struct {
	name   string
	reload func() error
}

// Add registers a reloadable setting. The name is the setting's configuration key or flag. If the
// reload function fails, that function must leave the old value in use.
func (s *Set) Add(name string, reload func() error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.settings = append(s.settings, setting{name, reload})
}

// Reload reloads every setting, even if some fail. It logs the result in one line, regardless of
// the configured log level.
func (s *Set) Reload(log *slog.Logger) {
	s.mu.Lock()
	settings := s.settings
	s.mu.Unlock()
	var done, failed []string
	for _, one := range settings {
		if err := one.reload(); err != nil {
			failed = append(failed, one.name+": "+err.Error())
		} else {
			done = append(done, one.name)
		}
	}
	line := slog.NewRecord(time.Now(), slog.LevelInfo, "SIGHUP: reloaded", 0)
	line.Add("reloaded", strings.Join(done, ","))
	if len(failed) > 0 {
		line.Level, line.Message = slog.LevelError, "SIGHUP: some settings could not be reloaded, and keep their old values"
		line.Add("error", strings.Join(failed, "; "))
	}
	_ = log.Handler().Handle(context.Background(), line)
}
