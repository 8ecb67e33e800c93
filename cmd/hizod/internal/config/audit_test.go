package config

import (
	"errors"
	"testing"
)

func TestSinkDirectoriesStayApartFromTheData(t *testing.T) {
	for dir, good := range map[string]bool{
		"/var/log/hizo": true, "log": false, "/var": false, "/var/lib/hizo/state": false,
	} {
		var p problems
		Audit{SinkDirectories: []string{dir}}.check("/var/lib/hizo", &p)
		if err := errors.Join(p...); (err == nil) != good {
			t.Errorf("directory %s: %v", dir, err)
		}
	}
}
