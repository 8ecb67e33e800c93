package name

import (
	"errors"
	"os"
	"strings"
	"testing"
)

func TestPipelineNames(t *testing.T) {
	if p, err := ParsePipeline("ml/train"); err != nil || p != (PipelineName{"ml", "train"}) ||
		p.String() != "ml/train" {
		t.Errorf("ml/train is %v, %v", p, err)
	}
	for _, bad := range []string{
		"", "ml", "ml/", "/train", "ml/a/b", "ML/train", "ml/Train", "ml/..", "ml/ train",
		"ml/" + strings.Repeat("a", MaxPipeline+1),
	} {
		if p, err := ParsePipeline(bad); !errors.Is(err, ErrNotCanonical) {
			t.Errorf("%q is %v, %v", bad, p, err)
		}
	}
}

func TestVariables(t *testing.T) {
	for _, good := range []string{"A", "_", "a1_B", strings.Repeat("A", MaxVariable)} {
		if _, err := Variable(good); err != nil {
			t.Errorf("%q: %v", good, err)
		}
	}
	for _, bad := range []string{"", "1A", "A-B", "A=B", "A B", "Ä", "A\x00", strings.Repeat("A", MaxVariable+1)} {
		if _, err := Variable(bad); !errors.Is(err, ErrNotCanonical) {
			t.Errorf("%q: %v", bad, err)
		}
	}
	for n, want := range map[string]bool{
		"PATH": true, "HOME": true, "LD_PRELOAD": true, "LC_ALL": true, "DYLD_X": true, "PYTHONPATH": true,
		"HIZO_TOKEN":    true,
		"_JAVA_OPTIONS": true, "GIT_SSH": true, "GIT_COMMIT": false, "PYTHONUNBUFFERED": false,
		"PGPASSWORD": false, "LDAP_PASSWORD": false, "MY_PATH": false, "path": false,
		"PYTHONWARNINGS": true, "BROWSER": true, "GIT_CONFIG_PARAMETERS": true, "Npm_Config_Git": true,
		"XDG_CONFIG_HOME": true, "MSI_ENDPOINT": true, "COMSPEC": true, "GIT_INDEX_FILE": true, "GIT_TRACE2": true,
		"PYTHONHASHSEED": false, "PYTHON_VERSION": false, "GIT_TOKEN": false, "XDG_CACHE_HOME": false,
		"PIP_INDEX_URL": false, "HF_HOME": false, "AWS_ENDPOINT_URL": false, "": false,
	} {
		if got := ReservedVariable(n); got != want {
			t.Errorf("%s is reserved: %v", n, got)
		}
	}
}

func TestPythonReservesTheSameVariables(t *testing.T) {
	source, err := os.ReadFile("../python/src/hizo/_reserved.py")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(source), `_NAMES = """`+reservedVariables+`"""`) {
		t.Error("copy reservedVariables to _NAMES in _reserved.py")
	}
}
