package postgres

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/secret"
)

func TestCompanionChangesOnlyWhatItMay(t *testing.T) {
	const key, others, good, bad = "the key of the companion", "; a comment\n\"train\"\"s\" \"x\"\n\"train_b\" \"y\"", "SCRAM-SHA-256$4096:AA$AA:AA", "SCRAM-SHA-256$4096:BB$BB:BB"
	reloads := make(chan os.Signal, 1)
	signal.Notify(reloads, syscall.SIGHUP)
	defer signal.Stop(reloads)
	dir := t.TempDir()
	c := &Companion{
		AuthFile: filepath.Join(dir, "users"), PIDFile: filepath.Join(dir, "pid"), Roles: []string{"train"},
		Key: secret.Copy([]byte(key)), Report: func(string, error) {},
	}
	if err := errors.Join(os.WriteFile(c.AuthFile, []byte("\"train\" \"old\"\n"+others), 0o600),
		os.Chmod(c.AuthFile, 0o640),
		os.WriteFile(c.PIDFile, fmt.Append(nil, os.Getpid()), 0o600)); err != nil {
		t.Fatal(err)
	}
	change := func(n int, m mark) string { return fmt.Sprintf("%032x%c", n, m) }
	for _, x := range []struct {
		name, key string
		age       time.Duration
		request   companionRequest
		status    int
	}{
		{"a change", key, 0, companionRequest{"train", good, change(2, markUndone)}, http.StatusNoContent},
		{"a question", key, 0, companionRequest{Role: "train"}, http.StatusNoContent},
		{"an earlier attempt", key, 0, companionRequest{"train", bad, change(1, markUndone)}, http.StatusNoContent},
		{"a late apply", key, 0, companionRequest{"train", bad, change(2, markApplied)}, http.StatusNoContent},
		{"another key", key + "!", 0, companionRequest{"train", bad, change(3, markApplied)}, http.StatusUnauthorized},
		{
			"an old signature", key, time.Hour, companionRequest{"train", bad, change(3, markApplied)},
			http.StatusUnauthorized,
		},
		{"another role", key, 0, companionRequest{"train_b", bad, change(3, markApplied)}, http.StatusForbidden},
		{
			"two lines in the verifier", key, 0, companionRequest{"train", bad + "\n", change(3, markApplied)},
			http.StatusBadRequest,
		},
		{
			"two lines in the change", key, 0, companionRequest{"train", bad, change(3, markApplied) + "\n"},
			http.StatusBadRequest,
		},
	} {
		body, err := json.Marshal(x.request)
		if err != nil {
			t.Fatal(err)
		}
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, companionPath, bytes.NewReader(body))
		target.SignRequest(r, body, []byte(x.key), "hizo", time.Now().Add(-x.age))
		c.ServeHTTP(w, r)
		text, err := os.ReadFile(c.AuthFile)
		if want := others + "\n\"train\" \"" + good + "\" hizo=" + change(2, markUndone) + "\n"; err != nil ||
			w.Code != x.status || string(text) != want {
			t.Errorf("%s: status %d, %v, and the file is\n%s", x.name, w.Code, err, text)
		}
	}
	if info, err := os.Stat(c.AuthFile); err != nil || info.Mode() != 0o640 {
		t.Errorf("the file has lost its mode: %v", err)
	}
	select {
	case <-reloads:
	case <-time.After(time.Minute):
		t.Error("PgBouncer is not told to reload")
	}
}
