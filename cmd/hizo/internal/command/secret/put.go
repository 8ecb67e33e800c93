package secret

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/term"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

type putCmd struct {
	Secret  cli.SecretName `arg:"" name:"vault/path" help:"Where to store the secret."`
	Fields  []string       `arg:"" name:"field" help:"Fields to store. FIELD prompts for the value. FIELD=- reads standard input. FIELD=@FILE reads a file. FIELD=VALUE sets the value directly and exposes it in your shell history."`
	Cas     *uint32        `placeholder:"N" help:"Store only if the current version is N. Use 0 to require that the secret does not exist."`
	Expires cli.Expiry     `placeholder:"DATE" help:"Expiry date of these fields, as a date (2027-06-30) or a duration from now (90d). It only causes warnings."`
	Replace bool           `help:"Remove existing fields that you do not specify."`
}

func (c *putCmd) Run(s *cli.Session, cl *client.Client) error {
	fields, err := readFields(s, c.Fields)
	defer wipeFields(fields)
	if err != nil {
		return err
	}
	req := &hizov1.PutRequest{
		Vault: c.Secret.Vault, Path: c.Secret.Path, Fields: fields, Cas: c.Cas, RejectDroppedFields: !c.Replace,
		ExpiresUnix: int64(c.Expires),
	}
	put, err := cl.Secrets().Put(s.Ctx, req)
	if e, ok := errors.AsType[*client.Error](err); ok && e.Metadata[hizov1.InfoDroppedFields] != "" && s.Interactive() {
		question := fmt.Sprintf("Drop %s from %s? `hizo secret set` would keep them.",
			e.Metadata[hizov1.InfoDroppedFields], c.Secret)
		if err := s.Confirm(question, false); err != nil {
			return err
		}
		// The user has confirmed that fields may be dropped. Retry with check-and-set (Cas), so
		// that Put fails if the secret has changed in the meantime. A missing version in the error
		// metadata parses as 0, which also makes Put fail.
		current, _ := strconv.ParseUint(e.Metadata[hizov1.InfoCurrentVersion], 10, 32)
		req.RejectDroppedFields, req.Cas = false, new(uint32(current))
		put, err = cl.Secrets().Put(s.Ctx, req)
	}
	return showStored(s, c.Secret, put, err)
}

// showStored prints the version that an RPC stored, or returns err if the RPC failed.
func showStored(s *cli.Session, secret cli.SecretName, put *hizov1.PutResponse, err error) error {
	return s.ShowResult(put, err, cli.Table{
		Rows: [][]string{{"stored", secret.String()}, {"version", fmt.Sprint(put.GetVersion())}},
	})
}

func wipeFields(fields map[string][]byte) {
	for _, v := range fields {
		clear(v)
	}
}

// readFields reads the values for arguments of the form FIELD, FIELD=-, FIELD=@FILE or FIELD=VALUE.
// It validates all field names first, so that a typo does not make the user enter a value twice.
func readFields(s *cli.Session, args []string) (map[string][]byte, error) {
	fields := make(map[string][]byte, len(args))
	stdin := ""
	for _, arg := range args {
		field, source, _ := strings.Cut(arg, "=")
		if field == "" {
			return nil, fmt.Errorf("%q names no field: write FIELD=- or FIELD=@FILE, without blanks beside the =", arg)
		}
		if _, err := name.Field(field); err != nil {
			return nil, err
		}
		if _, twice := fields[field]; twice {
			return nil, fmt.Errorf("field %s is given twice: remove one of them", field)
		}
		fields[field] = nil
		if source == "-" {
			if stdin != "" {
				return nil, fmt.Errorf(
					"fields %s and %s both want standard input: read one of them from a file (FIELD=@FILE)", stdin,
					field)
			}
			stdin = field
		}
	}
	for _, arg := range args {
		field, source, given := strings.Cut(arg, "=")
		value, err := fieldValue(s, field, source, given)
		if err != nil {
			return fields, err
		}
		fields[field] = value
	}
	return fields, nil
}

// publicField matches the names of fields that say where and as whom to log in. Their values need
// no protection from the shell's history.
var publicField = lazyregexp.New(`(?i)^(\w+_|pg)?(user(name)?|host(name)?|port|database|dbname|region)$`)

func fieldValue(s *cli.Session, field, source string, given bool) ([]byte, error) {
	switch {
	case !given:
		if !s.Interactive() {
			return nil, fmt.Errorf("field %s: cannot prompt for the value without a terminal: write %s=- to read standard input, or %s=@FILE", field, field, field)
		}
		value, err := s.Ask("Value of " + field)
		if err == nil && len(value) == 0 {
			err = fmt.Errorf("field %s: nothing was entered: try again", field)
		}
		return value, err
	case source == "-" && term.IsTerminal(int(s.Stdin.Fd())):
		return nil, fmt.Errorf("field %s: %s=- reads standard input, which is a terminal and would show what you type: write %s alone to be asked without echo", field, field, field)
	case source == "-":
		value, err := s.ReadStdin()
		if err == nil && len(value) == 0 {
			err = fmt.Errorf("field %s: standard input is empty: pipe the value in, or write %s= for an empty one",
				field, field)
		}
		if err == nil {
			s.WarnNewline(field, value)
		}
		return value, err
	case strings.HasPrefix(source, "@"):
		value, err := cli.ReadFile(source[1:], cli.MaxInput)
		if err != nil {
			return nil, fmt.Errorf("field %s: %w", field, err)
		}
		if len(value) == 0 {
			return nil, fmt.Errorf("field %s: the file %s is empty: write %s= for an empty value", field,
				source[1:], field)
		}
		s.WarnNewline(field, value)
		return value, nil
	case source == "":
		return nil, nil
	}
	if publicField().MatchString(field) {
		return []byte(source), nil
	}
	s.Note("warning: the value of %s is now in your shell's history and was in the process list: %s=- and %s=@FILE avoid that", field, field, field)
	return []byte(source), nil
}
