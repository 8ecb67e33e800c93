package agent

import (
	"fmt"
	"strings"
	"testing"
)

func TestConnectConfigIsChecked(t *testing.T) {
	for rest, want := range map[string]string{
		`d, users: ["4242"]}]`:       "<nil>",
		`""}]`:                       "set listen",
		`"0.0.0.0:1", env_file: e}]`: "loopback",
		`"127.0.0.1:1"}]`:            "env_file is missing",
		`d, users: ["*"]}]`:          "no pass",
		`d, host: elsewhere}]`:       "unknown field",
		`d}]`:                        "agent's user",
		`"127.0.0.1:1", env_file: e, users: ["4242", "*"]}]`: "agent's user",
		"d, users: ['4242']}]\ncommand: {argv: [job]}":       "the command runs as",
	} {
		cfg, err := ParseConfig([]byte("connect: [{upstream: ml/db, listen: "+rest), "/")
		if err == nil {
			_, err = cfg.Untrusted()
		}
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", rest, err, want)
		}
	}
}
