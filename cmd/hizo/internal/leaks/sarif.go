package leaks

import (
	"fmt"
	"net/url"
	"path"
	"path/filepath"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/internal/about"
)

// SARIF returns the report in SARIF 2.1.0 (OASIS). An incomplete scan is an unsuccessful invocation.
func (r *Report) SARIF() ([]byte, error) {
	type object = map[string]any
	const rule = "stored-secret"
	results, notifications := []object{}, []object{}
	for _, f := range r.Findings {
		// GitHub requires a line. The lines of an archive's member are not those of the file.
		line := 1
		if f.Line > 0 && len(f.Inside) == 0 {
			line = f.Line
		}
		uri := url.URL{Path: filepath.ToSlash(f.Path)}
		if filepath.IsAbs(f.Path) { // A relative reference must not start with a slash (section 3.4.3).
			uri.Scheme, uri.Path = "file", path.Join("/", uri.Path)
		}
		results = append(results, object{
			"ruleId": rule, "level": "error", "properties": f,
			"message": object{"text": fmt.Sprintf("%s (%s) is in %s: %s", f.Source, f.State, f.location(), f.Next)},
			"locations": []object{{"physicalLocation": object{
				"artifactLocation": object{"uri": uri.String()}, "region": object{"startLine": line},
			}}},
		})
	}
	notify := func(level string, what fmt.Stringer, reason string) {
		notifications = append(notifications, object{"level": level, "message": object{"text": what.String() + ": " + reason}})
	}
	for _, g := range r.Incomplete {
		notify("error", g, g.Reason)
	}
	for _, g := range r.Excluded {
		notify("note", g, "excluded: "+g.Reason)
	}
	for _, s := range r.Skipped {
		notify("note", s, "not searched for: "+s.Reason)
	}
	compact, err := cli.MarshalJSON(object{"version": "2.1.0", "runs": []object{{
		"tool": object{"driver": object{"name": "hizo", "version": about.Version(), "rules": []object{{
			"id": rule, "shortDescription": object{"text": "A file contains a secret that is stored in Hizo"},
		}}}},
		"invocations": []object{{"executionSuccessful": r.Complete, "toolExecutionNotifications": notifications}},
		"results":     results,
	}}})
	if err != nil {
		return nil, err
	}
	return cli.Encode("json", compact)
}
