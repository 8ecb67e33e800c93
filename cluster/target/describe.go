package target

import (
	"fmt"
	"strconv"
)

// Describer is a Target that describes its options. The web UI generates its forms from the
// description. Every built-in target implements it.
type Describer interface {
	Describe() Description
}

// Description tells users how to configure a target.
type Description struct {
	Title   string
	Options []OptionInfo // in the order of a form
}

// OptionInfo describes one option of a target.
type OptionInfo struct {
	Name     string
	Label    string
	Help     string // full sentences; may be empty if Label says everything
	Type     OptionType
	Default  string // what applies if the option is not set
	Example  string
	Choices  []Choice // if not empty, the only valid values; the first one is recommended
	Required bool
	Advanced bool   // most rotations do not set the option
	Mode     string // if set, the option applies only if the option "mode" has this value
}

// OptionType says what an option holds. The zero value is one line of text.
type OptionType string

// Values of OptionType.
const (
	TypeNumber    OptionType = "number"
	TypeMultiline OptionType = "multiline"
	TypeSecret    OptionType = "secret" // the name of a secret, as VAULT/PATH
)

// Choice is one valid value of an option. Label and Help may be empty.
type Choice struct{ Value, Label, Help string }

// DescribeChoice describes an advanced option that Options.Choice reads. The first value is the
// default.
func DescribeChoice(name, label, help string, values ...string) OptionInfo {
	o := OptionInfo{Name: name, Label: label, Help: help, Default: values[0], Advanced: true}
	for _, value := range values {
		o.Choices = append(o.Choices, Choice{Value: value})
	}
	return o
}

// DescribeAdmin describes OptionAdmin.
func DescribeAdmin(required bool, help string) OptionInfo {
	return OptionInfo{Name: OptionAdmin, Label: "Administrator secret", Help: help, Type: TypeSecret, Required: required}
}

// DescribeAddress describes the options that Options.Address reads, and verify_at. `port` says
// which port is the default.
func DescribeAddress(port string, hostRequired bool) []OptionInfo {
	return append([]OptionInfo{
		{
			Name: "host", Label: "Host and port", Help: "Separate replicas with commas.",
			Example: "db.example.com", Required: hostRequired,
		},
		{Name: "port", Label: "Default port", Type: TypeNumber, Default: port, Advanced: true},
		{
			Name: "verify_at", Label: "Also verify at", Advanced: true,
			Help: "Servers that must accept the new password. The rotation waits while one is down.",
		},
		DescribeChoice("tls", "TLS", "With require, the certificate is not checked.",
			"verify-full", "require", "disable"),
	}, DescribeCertificate()...)
}

// DescribeCertificate describes the options ca and server_name.
func DescribeCertificate() []OptionInfo {
	return []OptionInfo{
		{Name: "server_name", Label: "Server name", Help: "Expected in the certificate.", Advanced: true},
		{
			Name: "ca", Label: "CA certificate", Help: "In PEM. The default is the system's CAs.",
			Type: TypeMultiline, Advanced: true,
		},
	}
}

// DescribePassword describes the options that Options.Fields and Options.PasswordLength read.
func DescribePassword() []OptionInfo {
	return []OptionInfo{
		{Name: "username_field", Label: "Username field", Default: "username", Advanced: true},
		{Name: "password_field", Label: "Password field", Default: "password", Advanced: true},
		{
			Name: "length", Label: "Password length", Help: "From 16 to 128.", Type: TypeNumber,
			Default: strconv.Itoa(PasswordLength), Advanced: true,
		},
	}
}

// DescribePasswordCall describes the options that Options.PasswordCall reads. If the target has
// modes, `single` is the one with a single account.
func DescribePasswordCall(single string) []OptionInfo {
	return append(DescribePassword(), OptionInfo{
		Name: "username", Label: "Username", Help: "Needed only if the secret has no version yet.", Advanced: true,
		Mode: single,
	})
}

// DescribeAccounts describes the option that lists the two accounts of mode=alternating. Its name
// is the plural of what the server calls an account.
func DescribeAccounts(name, mode string) OptionInfo {
	return OptionInfo{
		Name: name, Label: "The two " + name, Example: "train_a,train_b", Required: true, Mode: mode,
		Help: fmt.Sprintf("Both %s must exist and have the same privileges.", name),
	}
}
