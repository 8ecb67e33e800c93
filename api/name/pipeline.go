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
	vault, pipeline, err := cutVault("pipeline", s, MaxPipeline)
	return PipelineName{vault, pipeline}, err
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

// reservedVariables lists the best-known variables that control which code a job runs, or where Hizo
// logs in. NAME* is a prefix, and matches in any case, as npm's variables do. Settings and credentials
// that projects commonly keep in .env files, such as PYTHONUNBUFFERED, XDG_CACHE_HOME and
// PIP_INDEX_URL, are left out on purpose. A test keeps the copy in the Python package equal.
const reservedVariables = `
PATH HOME SHELL IFS ENV BASH_* BASHOPTS SHELLOPTS PS4 PROMPT_COMMAND ZDOTDIR
LD_* LC_* DYLD_* GCONV_PATH OPENSSL_CONF OPENSSL_ENGINES OPENSSL_MODULES
BROWSER EDITOR VISUAL PAGER MANPAGER LESSOPEN LESSCLOSE SSH_ASKPASS SUDO_ASKPASS
PATHEXT COMSPEC SYSTEMROOT WINDIR PSMODULEPATH USERPROFILE APPDATA LOCALAPPDATA XDG_CONFIG_*
PYTHONPATH PYTHONSTARTUP PYTHONHOME PYTHONUSERBASE PYTHONPLATLIBDIR PYTHONPYCACHEPREFIX PYTHONEXECUTABLE
PYTHONWARNINGS PYTHONBREAKPOINT PYTHONINSPECT PYTHON_PRESITE __PYVENV_LAUNCHER__
PIP_CONFIG_FILE PIP_PYTHON PIP_REQUIREMENT PIP_CONSTRAINT PIP_EDITABLE UV_CONFIG_FILE
NODE_OPTIONS NODE_PATH NPM_CONFIG_* PERL5* PERLLIB RUBYOPT RUBYLIB LUA_INIT* R_PROFILE* R_ENVIRON*
JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS _JAVA_OPTIONS CLASSPATH
GIT_CONFIG* GIT_DIR GIT_COMMON_DIR GIT_TEMPLATE_DIR GIT_EXEC_PATH GIT_ALLOW_PROTOCOL GIT_PYTHON_GIT_EXECUTABLE
GIT_INDEX_FILE GIT_OBJECT_DIRECTORY GIT_SHALLOW_FILE GIT_WORK_TREE GIT_TRACE*
GIT_SSH GIT_SSH_COMMAND GIT_PROXY_COMMAND GIT_ASKPASS GIT_EDITOR GIT_SEQUENCE_EDITOR GIT_PAGER GIT_EXTERNAL_DIFF
HIZO_* ACTIONS_ID_TOKEN_REQUEST_URL SPIFFE_ENDPOINT_SOCKET GCE_METADATA_HOST
AWS_CONFIG_FILE AWS_SHARED_CREDENTIALS_FILE AWS_CONTAINER_CREDENTIALS_*
IDENTITY_ENDPOINT MSI_ENDPOINT AZURE_POD_IDENTITY_AUTHORITY_HOST
`

// ReservedVariable reports whether setting the environment variable s is a known way to take over a
// job. A pipeline or a file may set such a variable only if that is explicitly allowed. No list of
// names is complete, so false does not mean that s is harmless.
func ReservedVariable(s string) bool {
	upper := strings.ToUpper(s)
	for entry := range strings.FieldsSeq(reservedVariables) {
		if prefix, ok := strings.CutSuffix(entry, "*"); s == entry || ok && strings.HasPrefix(upper, prefix) {
			return true
		}
	}
	return false
}
