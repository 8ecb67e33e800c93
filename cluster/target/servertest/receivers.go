package servertest

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/hizo/hizo/crypto/testenv"
)

// Receiver is a log server for tests. It accepts messages over TLS, requires a client certificate,
// and appends the messages to a file.
type Receiver struct {
	API
	Cert, Key string // client certificate and private key, in PEM
}

// StartRsyslog starts rsyslog. The config callback returns the rsyslog configuration, given a
// directory that contains ca.crt, server.crt and server.key. That configuration must write the
// messages to audit.log in the same directory.
func StartRsyslog(t testing.TB, config func(dir string, port int) string) *Receiver {
	t.Helper()
	testenv.Integration(t, "rsyslog")
	for pkg, module := range map[string]string{"rsyslog-relp": "imrelp.so", "rsyslog-openssl": "lmnsd_ossl.so"} {
		_, err := program(pkg, module, "/usr/lib/*/rsyslog")
		must(t, err)
	}
	tpl := apiTemplate(t, "rsyslog", "rsyslogd", "/usr/sbin")
	return startReceiver(t, tpl, func(dir string, port int) []string {
		must(t, tpl.write(in(dir, "rsyslog.conf"), []byte(config(dir, port))))
		return []string{tpl.bin, "-n", "-iNONE", "-f", in(dir, "rsyslog.conf")}
	})
}

// StartCollector starts an OpenTelemetry collector with one receiver. The `kind` argument selects
// the receiver: "otlp", "splunk", "loki", or "https" (the webhook receiver). The `bin` argument is
// the path of the binary built from tools/collector.
func StartCollector(t testing.TB, bin, kind string) *Receiver {
	t.Helper()
	tpl, err := newTemplate("collector", account{os.Getuid(), os.Getgid()}, func(*template) error { return nil })
	must(t, err)
	t.Cleanup(func() { must(t, tpl.supervisor.close()) })
	return startReceiver(t, tpl, func(dir string, port int) []string {
		settings := fmt.Sprintf(`{"endpoint":"%s:%d","tls":{"cert_file":%q,"key_file":%q,"client_ca_file":%q}}`,
			Host, port, in(dir, "server.crt"), in(dir, "server.key"), in(dir, "ca.crt"))
		switch kind {
		case "https":
			settings = `{"max_request_body_size":2097152,` + settings[1:]
		case "loki":
			settings = `{"use_incoming_timestamp":true,"protocols":{"http":` + settings + `}}`
		case "otlp":
			settings = `{"protocols":{"http":` + settings + `}}`
		}
		return []string{bin, kind, settings, in(dir, "audit.log")}
	})
}

func startReceiver(t testing.TB, tpl *template, command func(dir string, port int) []string) *Receiver {
	t.Helper()
	must(t, tpl.write(in(tpl.dir, "ca.crt"), []byte(tpl.ca)))
	must(t, tpl.write(in(tpl.dir, "audit.log"), nil))
	s := new(Receiver)
	s.launch(t, tpl, "receiver", func(dir string) []string {
		return command(dir, s.Port)
	}, func() error { return listening(s.Port) })
	s.Cert, s.Key = s.file(t, "server.crt"), s.file(t, "server.key")
	return s
}

// listening returns nil if a socket is listening on the port. It reads /proc/net/tcp instead of
// connecting, because a connection without a TLS handshake can make rsyslog 8.2302 (RELP input)
// drop the next connection.
func listening(port int) error {
	sockets, err := os.ReadFile("/proc/net/tcp")
	if err == nil && !strings.Contains(string(sockets), fmt.Sprintf(":%04X 00000000:0000 0A ", port)) {
		err = fmt.Errorf("nothing listens on port %d", port)
	}
	return err
}

// Lines returns the complete lines that the receiver has stored.
func (s *Receiver) Lines(t testing.TB) []string {
	t.Helper()
	lines := strings.Split(s.file(t, "audit.log"), "\n")
	return lines[:len(lines)-1]
}

func (s *Receiver) file(t testing.TB, name string) string {
	t.Helper()
	text, err := os.ReadFile(in(s.process.dir, name))
	must(t, err)
	return string(text)
}
