package values

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/auth"
)

// A command inherits no login credential, for any platform and under any variable name.
func TestCredentialsAreNotInherited(t *testing.T) {
	jwt := func(claims string) string {
		return "eyJhbGciOiJSUzI1NiJ9." + base64.RawURLEncoding.EncodeToString([]byte(claims)) + ".c2ln"
	}
	ofPlatform := []string{
		"ACTIONS_ID_TOKEN_REQUEST_URL=https://github", "ACTIONS_ID_TOKEN_REQUEST_TOKEN=of-the-job",
		"HIZO_KUBERNETES_TOKEN_FILE=f",
		"SPIFFE_ENDPOINT_SOCKET=unix:///s", "MY_ID_TOKEN=" + jwt(`{"aud":["hizo:00ff"]}`), "NAMED=by --gitlab",
		"COPY=by --gitlab", "BEARER=of-the-job\n",
		"URL=https://ci:" + jwt(`{"aud":"hizo:00ff"}`) + "@git.example.org/",
	}
	ofHizo := []string{
		"HIZO_TOKEN=t", "HIZO_TOKEN_FILE=f", "HIZO_SECRET_ID=s", "HIZO_SECRET_ID_FILE=f",
		"X=" + auth.NewToken(auth.AccessToken).Reveal(),
		"Y=" + auth.NewToken(auth.SecretID).Reveal(), "Z= " + auth.NewToken(auth.EnrollmentCode).Reveal(),
		"HEADER=Bearer " + auth.NewToken(auth.AccessToken).Reveal(),
	}
	others := []string{
		"PATH=/bin", "HIZO_ADDRS=n1:7300", "VAULT_ID_TOKEN=" + jwt(`{"aud":"https://vault.example"}`),
		"KEY=hizo:v1:abc", "VERSION=1.2.3", "DB=hizo_prod", "EMPTY=",
	}
	env := slices.Concat(ofPlatform, ofHizo, others)
	if got := WithoutCredentials(env, false, "NAMED"); !slices.Equal(got, others) {
		t.Errorf("a command inherits %q", got)
	}
	if got, want := WithoutCredentials(env, true, "NAMED"), slices.Concat(ofPlatform, others); !slices.Equal(got,
		want) {
		t.Errorf("with the platform's identity, a command inherits %q", got)
	}
}

// Every variable that the code reads to log in must be in the list of credentials, or commands
// would inherit it.
func TestAllCredentialVariablesAreListed(t *testing.T) {
	harmless := []string{"HIZO_ADDRS", "HIZO_CACERT", "HIZO_TRUST", "XDG_RUNTIME_DIR", "VISUAL", "EDITOR"}
	harmless = append(harmless, "COLUMNS", "TERM", "NO_COLOR", "GOGC", "HIZO_CONTEXT", "HIZO_PIPELINE")
	// `hizo run` sets these variables for its command. HIZO_AGENT is runsocket.Variable.
	harmless = append(harmless, "Variable", "NoSavedLoginVariable", "cli.NoSavedLoginVariable", "OverridesVariable",
		"HIZO_MASK", "HIZO_MASK_VARIABLES")
	// The import commands use these variables to read from Vault. They are not Hizo credentials.
	harmless = append(harmless, `BAO_"+key`, `VAULT_"+key`)
	harmless = append(harmless, "envTag") // the variable of a flag, which is checked by its tag
	read := regexp.MustCompile(`(?:os\.Getenv|os\.LookupEnv)\(([^)]*)\)|env:"([^"]*)"`)
	var files []string
	for _, pattern := range []string{"../../*.go", "../*/*.go", "../command/*/*.go"} {
		found, err := filepath.Glob(pattern)
		if err != nil || len(found) == 0 {
			t.Fatalf("no files match %s: %v", pattern, err)
		}
		files = append(files, found...)
	}
	seen := 0
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") || strings.HasSuffix(file, "values/credentials.go") {
			continue
		}
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range read.FindAllStringSubmatch(string(source), -1) {
			seen++
			name := strings.Trim(m[1]+m[2], `"`)
			if name != "w.GitLab" && !slices.Contains(harmless, name) && !slices.Contains(own, name) {
				t.Errorf("%s reads %s: read it by Identity if one can log in with it", file, name)
			}
		}
	}
	if seen < 5 {
		t.Errorf("found %d variables only", seen)
	}
}
