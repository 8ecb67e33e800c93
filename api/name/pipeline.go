package name

import (
	"fmt"
	"strings"
)

// Maximum lengths, in bytes.
const (
	MaxPipeline = 64
	MaxVariable = 128
)

// Pipeline checks the name of a pipeline within its vault.
func Pipeline(s string) (string, error) { return label("pipeline name", s, MaxPipeline, "") }

// PipelineName names a pipeline: VAULT/NAME.
type PipelineName struct{ Vault, Name string }

func (p PipelineName) String() string { return p.Vault + "/" + p.Name }

// ParsePipeline parses "VAULT/NAME".
func ParsePipeline(s string) (PipelineName, error) {
	vault, pipeline, ok := strings.Cut(s, "/")
	if !ok {
		return PipelineName{}, &Error{What: "pipeline", Input: s, Reason: "must be VAULT/NAME"}
	}
	if _, err := Vault(vault); err != nil {
		return PipelineName{}, err
	}
	if _, err := Pipeline(pipeline); err != nil {
		return PipelineName{}, err
	}
	return PipelineName{Vault: vault, Name: pipeline}, nil
}

// Variable checks the name of an environment variable. The name is case-sensitive, consists of
// letters, digits and '_', and must not begin with a digit.
func Variable(s string) (string, error) {
	reject := func(format string, args ...any) (string, error) {
		return "", &Error{What: "variable", Input: s, Reason: fmt.Sprintf(format, args...)}
	}
	switch {
	case s == "":
		return reject("is empty")
	case len(s) > MaxVariable:
		return reject("is %d bytes long, at most %d are allowed", len(s), MaxVariable)
	case '0' <= s[0] && s[0] <= '9':
		return reject("must not begin with a digit")
	}
	for i := range len(s) {
		if c := s[i]; !isAlnum(c) && c != '_' {
			return reject("has a byte that is not allowed (0x%02x) at %d: use letters, digits and '_'", c, i)
		}
	}
	return s, nil
}

// ReservedVariable reports whether setting the environment variable s could let an attacker take
// over a job. Such variables control which code the job runs or which files it reads, or they
// configure Hizo itself. A pipeline may set them only if that is explicitly allowed.
func ReservedVariable(s string) bool {
	switch s {
	case "PATH", "HOME", "SHELL", "IFS", "ENV", "BASH_ENV", "PROMPT_COMMAND", "GCONV_PATH",
		"PYTHONPATH", "PYTHONSTARTUP", "PYTHONHOME", "PYTHONUSERBASE", "NODE_OPTIONS", "NODE_PATH",
		"PERL5LIB", "PERLLIB", "PERL5OPT", "PERL5DB", "RUBYOPT", "RUBYLIB", "LUA_INIT",
		"JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS", "CLASSPATH",
		"GIT_SSH", "GIT_SSH_COMMAND", "GIT_EXEC_PATH", "GIT_CONFIG_COUNT", "GIT_CONFIG_GLOBAL":
		return true
	}
	for _, prefix := range []string{"LD_", "LC_", "DYLD_", "HIZO_"} {
		if strings.HasPrefix(s, prefix) {
			return true
		}
	}
	return false
}
