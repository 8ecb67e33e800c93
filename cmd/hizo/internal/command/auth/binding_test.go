package auth

import (
	"strings"
	"testing"
)

func TestMatchExpressions(t *testing.T) {
	for text, want := range map[string]string{
		`repository == "org/model" && ref == "refs/heads/main"`: `repository=org/model;ref=refs/heads/main`,
		`repository=org/model`:          `repository=org/model`,
		`sub=a=b==c`:                    `sub=a=b==c`,
		`kubernetes.io.namespace=="ml"`: `kubernetes.io.namespace=ml`,
		`a == "x \" && b == \"y"`:       `a=x " && b == "y`,
		`empty=`:                        `empty=`,
		`a == "x" || b == "y"`:          "",
		`a != "x"`:                      "",
		`a == x`:                        "",
		`a == 'x'`:                      "",
		`a == "x" &&`:                   "",
		`a == "x" b == "y"`:             "",
		`!a == "x"`:                     "",
		`a`:                             "",
		``:                              "",
		`== "x"`:                        "",
	} {
		claims, err := parseMatch(text)
		var got []string
		for _, c := range claims {
			got = append(got, c.GetName()+"="+c.GetValue())
		}
		if strings.Join(got, ";") != want || (err == nil) != (want != "") {
			t.Errorf("%s: %q, %v", text, got, err)
		}
	}
}
