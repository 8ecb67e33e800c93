package dotenv

import (
	"fmt"
	"strings"
)

// Format returns the line that sets a variable. Parse reads the value back unchanged, and a shell
// runs no part of it as a command. If portable is true, python-dotenv, Docker Compose and bash read
// it back unchanged too. Some values have no such spelling, such as those that contain "${".
//
// Format returns an error if no line can hold the name or the value.
func Format(name, value string) (line string, portable bool, err error) {
	// The spellings are in the order of the number of programs that can read them.
	var spellings []string
	if !strings.Contains(value, "'") && !strings.HasSuffix(value, `\`) {
		spellings = append(spellings, "'"+value+"'")
	}
	if !strings.Contains(value, "`") {
		escaped := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\r\n", "\\r\n").Replace(value)
		if bare := `"` + escaped + `"`; isPortable(name, bare) {
			spellings = append(spellings, bare)
		}
		spellings = append(spellings, `"`+strings.ReplaceAll(escaped, "$", `\$`)+`"`)
	}
	forShell := strings.NewReplacer("'", `'\''`, `\`, `'\\'`, "\r\n", "\r''\n")
	spellings = append(spellings, "'"+forShell.Replace(value)+"'")
	for _, spelling := range spellings {
		f, err := Parse(name+"="+spelling, nil, nil)
		if err != nil || len(f.Variables) != 1 || f.Variables[0].Name != name || f.Variables[0].Value != value {
			continue
		}
		if portable = len(f.Warnings) == 0; portable || line == "" {
			line = name + "=" + spelling + "\n"
		}
		if portable {
			break
		}
	}
	if line == "" {
		return "", false, fmt.Errorf("a .env file can't hold the name or the value of %s", name)
	}
	return line, portable, nil
}

// isPortable reports whether all programs agree on an assignment.
func isPortable(name, spelling string) bool {
	f, err := Parse(name+"="+spelling, nil, nil)
	return err == nil && len(f.Warnings) == 0
}
