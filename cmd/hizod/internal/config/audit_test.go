package config

import "testing"

func TestSinkDirectoriesStayApartFromTheData(t *testing.T) {
	for dir, good := range map[string]bool{
		"/var/log/hizo": true, "log": false, "/var": false, "/var/lib/hizo/state": false,
	} {
		if err := (Audit{SinkDirectories: []string{dir}}).check("/var/lib/hizo"); (err == nil) != good {
			t.Errorf("directory %s: %v", dir, err)
		}
	}
}
