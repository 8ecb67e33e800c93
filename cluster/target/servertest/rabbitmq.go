package servertest

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net"
	"net/url"
	"strconv"
	"testing"
)

// RabbitMQ is a node of a RabbitMQ cluster. Port is the port of its management API. Starting a node
// takes several seconds.
type RabbitMQ struct {
	API
	User, Password string // an administrator's credentials

	amqpPort int
	mapper   int // port of epmd, the Erlang daemon through which RabbitMQ nodes find each other
	template *template
}

// rabbitConfig is the template of a node's configuration file. It selects a non-default password
// hashing algorithm, so tests fail if a client sends a hash without naming its algorithm.
const rabbitConfig = `
listeners.tcp.1 = 127.0.0.1:%d
management.ssl.ip = 127.0.0.1
management.ssl.port = %d
management.ssl.certfile = %[3]s/server.crt
management.ssl.keyfile = %[3]s/server.key
default_user = %s
default_pass = %s
password_hashing_module = rabbit_password_hashing_sha512
cluster_formation.peer_discovery_backend = classic_config
cluster_formation.classic_config.nodes.1 = first@localhost
loopback_users.local = true
log.console = true
log.console.level = debug
log.file = false
`

// StartRabbitMQ starts a single-node cluster for one test. A user named "local" may log in only
// from loopback.
func StartRabbitMQ(t testing.TB) *RabbitMQ {
	t.Helper()
	tpl := apiTemplate(t, "rabbitmq-server", "rabbitmq-server", "/usr/lib/rabbitmq/bin")
	must(t, tpl.write(in(tpl.dir, ".erlang.cookie"), []byte(rand.Text())))
	must(t, tpl.write(in(tpl.dir, "plugins"), []byte("[rabbitmq_management].\n")))
	// Start epmd (the Erlang port mapper) here. Otherwise Erlang would start its own, which would
	// keep running after the test.
	mapper, err := tpl.launch("epmd", "TERM", func(_ string, port int) []string {
		return []string{"epmd", "-address", Host, "-port", strconv.Itoa(port)}
	}, func(port int) error {
		c, err := net.Dial("tcp4", net.JoinHostPort(Host, strconv.Itoa(port)))
		if err != nil {
			return err
		}
		return c.Close()
	})
	must(t, err)
	mapper.closeAfter(t)
	return (&RabbitMQ{User: "admin", Password: rand.Text(), mapper: mapper.Port, template: tpl}).Join(t, "first")
}

// Join starts another node of the cluster.
func (s *RabbitMQ) Join(t testing.TB, name string) *RabbitMQ {
	t.Helper()
	tpl := s.template
	node := &RabbitMQ{User: s.User, Password: s.Password, mapper: s.mapper, template: tpl}
	node.authorization = func() string {
		return "Basic " + base64.StdEncoding.EncodeToString([]byte(s.User+":"+s.Password))
	}
	node.launch(t, tpl, "rabbitmq", func(dir string) []string {
		node.amqpPort = sidePort(t)
		must(t, tpl.write(in(dir, "rabbitmq.conf"),
			fmt.Appendf(nil, rabbitConfig, node.amqpPort, node.Port, dir, s.User, s.Password)))
		return []string{
			"env", "-C", dir, "HOME=" + dir, "LC_ALL=C.UTF-8", "ERL_EPMD_PORT=" + strconv.Itoa(s.mapper),
			"RABBITMQ_NODENAME=" + name + "@localhost",
			"RABBITMQ_DIST_PORT=" + strconv.Itoa(sidePort(t)), "RABBITMQ_CONF_ENV_FILE=" + in(dir, "none"),
			"RABBITMQ_CONFIG_FILE=" + in(dir, "rabbitmq.conf"), "RABBITMQ_ENABLED_PLUGINS_FILE=" + in(dir, "plugins"),
			"RABBITMQ_MNESIA_BASE=" + in(dir, "data"), "RABBITMQ_LOG_BASE=" + dir, "RABBITMQ_SCHEDULER_BIND_TYPE=u",
			"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=+S 1:1 -kernel inet_dist_use_interface {127,0,0,1}", tpl.bin,
		}
	}, func() error {
		if err := node.Login(s.User, s.Password); err != nil {
			return err
		}
		_, err := node.request(node.authorization(), "GET", "/api/whoami", nil)
		return err
	})
	return node
}

// Config returns the options with which a target connects to the node.
func (s *RabbitMQ) Config() map[string]string {
	return map[string]string{"host": Host, "port": strconv.Itoa(s.Port), "ca": s.CA}
}

// AddUser creates a user with all permissions in the default virtual host. tags are separated by
// commas.
func (s *RabbitMQ) AddUser(t testing.TB, name, password, tags string) {
	t.Helper()
	s.Do(t, "PUT", "/api/users/"+url.PathEscape(name), map[string]any{"password": password, "tags": tags})
	s.Do(t, "PUT", "/api/permissions/%2F/"+url.PathEscape(name), map[string]any{
		"configure": ".*", "write": ".*", "read": ".*",
	})
}
