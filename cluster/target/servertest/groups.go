package servertest

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/crypto/testenv"
)

// This file sets up replicated groups of Redis and MariaDB servers.

func freePortText(t testing.TB) string {
	t.Helper()
	port, err := FreePort()
	must(t, err)
	return strconv.Itoa(port)
}

// Await repeats a command until its response contains the given text.
func (s *Redis) Await(t testing.TB, text, command string, args ...any) {
	t.Helper()
	for deadline := time.Now().Add(Timeout); !strings.Contains(fmt.Sprintf("%s", s.Do(t, command, args...)), text); {
		if time.Now().After(deadline) {
			t.Fatalf("%s never returns %q", command, text)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// Follow makes s a replica of the given server. If that server is s itself, s becomes a primary.
// The change survives a restart.
func (s *Redis) Follow(t testing.TB, primary *Redis) {
	t.Helper()
	if s == primary {
		s.Do(t, "REPLICAOF", "NO", "ONE")
	} else {
		s.Do(t, "REPLICAOF", Host, primary.Port)
		primary.Await(t, fmt.Sprintf("port=%d,", s.Port), "INFO", "replication")
	}
	s.Do(t, "CONFIG", "REWRITE")
}

// StartSentinel starts a sentinel that monitors primary under the given master name. It waits until
// the sentinel has discovered the replicas.
func StartSentinel(t testing.TB, name string, primary *Redis, replicas ...*Redis) *Redis {
	t.Helper()
	s := StartRedis(t, "--sentinel")
	s.Do(t, "SENTINEL", "DEBUG", "INFO-PERIOD", 200)
	s.Do(t, "SENTINEL", "MONITOR", name, Host, primary.Port, 1)
	s.Do(t, "SENTINEL", "SET", name, "auth-user", primary.User, "auth-pass", primary.Password)
	for _, r := range replicas {
		s.Await(t, Host+":"+strconv.Itoa(r.Port), "SENTINEL", "REPLICAS", name)
	}
	s.Await(t, "master-link-status ok", "SENTINEL", "REPLICAS", name)
	return s
}

// StartRedisCluster starts a Redis Cluster and returns its four servers: three primaries, followed
// by a replica of the first primary.
func StartRedisCluster(t testing.TB) []*Redis {
	t.Helper()
	testenv.Integration(t, "redis-server")
	const slots, primaries = 16384, 3
	var all []*Redis
	for i := range primaries + 1 {
		bus := freePortText(t)
		s := StartRedis(t, "--cluster-enabled", "yes", "--cluster-port", bus)
		if i < primaries {
			s.Do(t, "CLUSTER", "ADDSLOTSRANGE", i*slots/primaries, (i+1)*slots/primaries-1)
		}
		for _, other := range all {
			other.Do(t, "CLUSTER", "MEET", Host, s.Port, bus)
		}
		all = append(all, s)
	}
	for _, s := range all {
		s.Await(t, "cluster_state:ok", "CLUSTER", "INFO")
	}
	all[primaries].Do(t, "CLUSTER", "REPLICATE", all[0].Do(t, "CLUSTER", "MYID"))
	return all
}

// Follow makes s a replica of the given server. If that server is s itself, s becomes a primary.
// The replica receives only the changes that the primary logs from now on. All servers need
// --log-bin, --log-slave-updates and a unique --server-id.
func (s *MariaDB) Follow(t testing.TB, primary *MariaDB) {
	t.Helper()
	s.Exec(t, "STOP SLAVE", "RESET SLAVE ALL")
	if s != primary {
		s.FollowFrom(t, primary, primary.Position(t))
	}
}

// Position returns the GTID of the last change that the server has logged.
func (s *MariaDB) Position(t testing.TB) string {
	t.Helper()
	return s.Query(t, "SELECT @@gtid_binlog_pos")[0]
}

// FollowFrom makes s a replica of primary, starting after the given GTID position. It waits until s
// has caught up.
func (s *MariaDB) FollowFrom(t testing.TB, primary *MariaDB, position string) {
	t.Helper()
	s.Exec(t, "SET GLOBAL gtid_slave_pos = '"+position+"'",
		fmt.Sprintf("CHANGE MASTER TO MASTER_HOST = '%s', MASTER_PORT = %d, MASTER_USER = '%s', "+
			"MASTER_PASSWORD = '%s', MASTER_USE_GTID = slave_pos, MASTER_CONNECT_RETRY = 1", Host, primary.Port, s.User,
			s.Password), "START SLAVE")
	s.CatchUp(t, primary)
}

// CatchUp waits until a replica has all changes of its primary.
func (s *MariaDB) CatchUp(t testing.TB, primary *MariaDB) {
	t.Helper()
	if s.Query(t, "SELECT MASTER_GTID_WAIT(?, 30)", primary.Position(t))[0] != "0" {
		t.Fatalf("the replica does not catch up:\n%s", s.process.tail())
	}
}

// StartGalera starts a Galera cluster of two nodes. The first node cannot be restarted once it is
// stopped.
func StartGalera(t testing.TB) []*MariaDB {
	t.Helper()
	testenv.Integration(t, "mariadb-server")
	const provider = "/usr/lib/galera/libgalera_smm.so"
	if _, err := os.Stat(provider); err != nil {
		must(t, missing{"galera-4"})
	}
	var all []*MariaDB
	join := ""
	for range 2 {
		at := Host + ":" + freePortText(t)
		s := StartMariaDB(t, "--wsrep-on", "--wsrep-provider="+provider, "--binlog-format=ROW",
			"--innodb-autoinc-lock-mode=2",
			"--wsrep-cluster-address=gcomm://"+join, "--wsrep-node-address="+at,
			"--wsrep-sst-receive-address="+Host+":"+freePortText(t),
			"--wsrep-provider-options=gcache.size=4M;gmcast.listen_addr=tcp://"+at+";ist.recv_addr="+Host+":"+
				freePortText(t))
		all, join = append(all, s), at
	}
	return all
}
