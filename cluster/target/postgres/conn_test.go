package postgres

import (
	"context"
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
