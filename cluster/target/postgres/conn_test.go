package postgres

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/secret"
)

// The memory of a session is reserved only until its call returns.
func TestClosedSessionDoesNotWaitForItsServer(t *testing.T) {
	t.Parallel()
	db := servertest.StartPostgres(t)
	db.CreateRotator(t, "rotator", "rotator-password")
	proxy := servertest.StartProxy(t, db.Port)
	defer proxy.Thaw()
	c, err := readOptions(proxy.Config(db.Config()))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	login := target.Login{Username: "rotator", Password: secret.Copy([]byte("rotator-password"))}
	s, err := openSession(ctx, target.Step{}, c.hosts[0], login, "test")
	if err != nil {
		t.Fatal(err)
	}
	frozen := proxy.Freeze(0)
	go func() { <-frozen; cancel() }()
	if s.exec(ctx, `SELECT 1`) == nil {
		t.Fatal("a frozen server has responded")
	}
	s.close()
	select {
	case <-s.conn.CleanupDone():
	case <-time.After(10 * time.Second): // the driver's own limit is 15 s
		t.Error("the driver still holds the session")
	}
}

// The login takes longer than a server may need before it is skipped, and the other server hangs.
func TestSlowPrimaryIsFound(t *testing.T) {
	t.Parallel()
	db := servertest.StartPostgres(t)
	db.CreateRotator(t, "rotator", "rotator-password")
	slow, hung := servertest.StartProxy(t, db.Port), servertest.StartProxy(t, db.Port)
	config := db.Config()
	config["host"] = fmt.Sprintf("%s:%d,%[1]s:%[3]d", servertest.Host, slow.Port, hung.Port)
	c, err := readOptions(config)
	if err != nil {
		t.Fatal(err)
	}
	hung.Freeze(0)
	slow.Freeze(0)
	defer time.AfterFunc(patience+time.Second/2, slow.Thaw).Stop()
	login := target.Login{Username: "rotator", Password: secret.Copy([]byte("rotator-password"))}
	connect := func(ctx context.Context, at server) (*session, error) {
		return openPrepared(ctx, target.Step{}, at, login, "test")
	}
	s, err := discover(t.Context(), target.Step{}, c.hosts, false, connect).firstPrimary()
	if err != nil {
		t.Fatal(err)
	}
	s.close()
}
