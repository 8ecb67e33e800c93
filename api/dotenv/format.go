package dotenv

import (
	"fmt"
	"strings"
)

// Format returns the .env line that sets a variable. Parse reads the value back unchanged, and a
// shell that sources the line runs no part of it as a command. The `portable` result is true if
// python-dotenv, Docker Compose and bash also read the value back unchanged. Some values cannot be
// written portably, such as those that contain "${".
//
// Format returns an error if the name or the value cannot be written in a .env file at all.
func Format(name, value string) (line string, portable bool, err error) {
	// Collect the possible ways to quote the value, the most widely supported first.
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

// isPortable reports whether python-dotenv, Docker Compose and bash all parse the assignment
// name=spelling the same way.
func isPortable(name, spelling string) bool {
	f, err := Parse(name+"="+spelling, nil, nil)
	return err == nil && len(f.Warnings) == 0
}
