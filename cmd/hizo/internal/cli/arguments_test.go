package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Some services accept an API key in the URL: Datadog's log intake, API v2, as ?dd-api-key=
// (vectordotdev/vector#2441), Azure Functions 4.x as ?code=, and Azure Storage as ?sig=. hizo must
// warn about such a URL in an option, because the key would be recorded in the audit log.
func TestWarningOfKeyInURL(t *testing.T) {
	for query, want := range map[string]bool{
		"?dd-api-key=s3cret": true, "?a=1&Token=s3cret": true, "?a=1;sig=s3cret": true, "?code=s3cret": true,
		"?api%5Fkey=s3cret": true, "?X-Amz-Signature=s3cret": true, "?password=s3cret": true,
		"": false, "/key=1": false, "?source=hizo": false, "?encode=1": false, "?token=": false,
	} {
		f, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
		if err != nil {
			t.Fatal(err)
		}
		s := &Session{Stdin: f, Stderr: f}
		options, err := s.ParseOptions([]string{"url=https://logs.example" + query})
		f.Close()
		out, _ := os.ReadFile(f.Name())
		if err != nil || len(options) != 1 || strings.Contains(string(out), "looks like a credential") != want ||
			strings.Contains(string(out), "s3cret") {
			t.Errorf("%s: %v, with the output %q", query, err, out)
		}
	}
}
