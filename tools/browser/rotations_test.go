package browser

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// redisServer is the address of a Redis server. Its user "rotator" is an administrator, and its user
// "app" is to be rotated. Both have the password redisPassword.
type redisServer string

const redisPassword = "first-redis-password"

// startRedis starts a server that runs until the test ends.
func startRedis(t *testing.T) redisServer {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	s := redisServer(l.Addr().String())
	must(t, l.Close())
	dir := t.TempDir()
	users := filepath.Join(dir, "users.acl")
	must(t, os.WriteFile(users, fmt.Appendf(nil,
		"user default off\nuser rotator on >%[1]s ~* +@all\nuser app on >%[1]s ~* +@read\n", redisPassword), 0o600))
	_, port, _ := net.SplitHostPort(string(s))
	cmd := exec.CommandContext(t.Context(), "redis-server", "--bind", "127.0.0.1", "--port", port, "--dir", dir,
		"--aclfile", users, "--save", "")
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the context has killed it
	must(t, retry(waitTimeout, func() error { return s.logIn("app", redisPassword) }))
	return s
}

func (s redisServer) logIn(user, password string) error {
	conn, err := net.Dial("tcp", string(s))
	if err != nil {
		return err
	}
	defer conn.Close()
	_, sent := fmt.Fprintf(conn, "AUTH %s %s\r\n", user, password)
	if reply, err := bufio.NewReader(conn).ReadString('\n'); reply != "+OK\r\n" {
		return errors.Join(fmt.Errorf("log in as %s: %q", user, reply), sent, err)
	}
	return nil
}

// createVault creates a vault with the server's logins in the secrets redis-admin and cache.
func (s redisServer) createVault(t *testing.T, c *Cluster, vault string) {
	c.Hizo(t, "vault", "create", vault)
	c.Hizo(t, "secret", "put", vault+"/redis-admin", "username=rotator", "password="+redisPassword)
	c.Hizo(t, "secret", "put", vault+"/cache", "username=app", "password="+redisPassword)
}

// startLeasedJobs creates the lease role VAULT/embeddings, and starts a job with a lease for each
// name. The jobs run until the test ends.
func (s redisServer) startLeasedJobs(t *testing.T, c *Cluster, vault string, names ...string) {
	role := vault + "/embeddings"
	c.Hizo(t, "lease", "role", "put", role, "--kind", "redis", "--admin", vault+"/redis-admin",
		"--option", "host="+string(s), "--option", "tls=disable", "--option", "rules=~embeddings:* +@read")
	for _, name := range names {
		pipeline := vault + "/" + name
		c.Hizo(t, "pipeline", "create", pipeline)
		c.Hizo(t, "pipeline", "env", "set", pipeline, "REDIS_PASSWORD=hizo-lease://"+role+"#password")
		c.Hizo(t, "pipeline", "allow", pipeline, "user/admin")
		job := c.Command(t, "run", "--pipeline", pipeline, "--", "cat")
		input, err := job.StdinPipe()
		must(t, errors.Join(err, job.Start()))
		t.Cleanup(func() { _, _ = input.Close(), job.Wait() })
	}
	must(t, retry(waitTimeout, func() error {
		if list := c.Hizo(t, "lease", "list", "--role", role); strings.Count(list, "active") != len(names) {
			return fmt.Errorf("the jobs have these leases:\n%s", list)
		}
		return nil
	}))
}

// populateRotations creates rotations in every state, and leases.
func populateRotations(t *testing.T, c *Cluster) {
	s := startRedis(t)
	s.createVault(t, c, "warehouse")
	set := func(path, flags string) {
		c.Hizo(t, append([]string{"rotation", "set", "warehouse/" + path}, strings.Fields(flags)...)...)
	}
	set("cache", "--every 7d --grace 1h --target redis --option admin=warehouse/redis-admin --option tls=disable "+
		"--option host="+string(s))
	c.Hizo(t, "rotation", "run", "warehouse/cache", "--wait")
	for _, path := range []string{"metrics-db", "billing-db"} {
		c.Hizo(t, "secret", "put", "warehouse/"+path, "username=etl", "password="+redisPassword)
		set(path, "--every 30d --target postgresql --option host=127.0.0.1:1")
	}
	set("session-key", "--every 1d --target generated")
	set("model-signing", "--every 90d --target generated --option key=ed25519 --window 02:00-05:00 --tz Europe/Berlin")
	set("exports/nightly/customer-churn-features-for-the-quarterly-forecast/archive-encryption-key",
		"--cron @monthly --target generated --option key=age")
	c.Hizo(t, "rotation", "pause", "warehouse/model-signing")
	c.Hizo(t, "secret", "put", "warehouse/label-queue", "username=rotator", "password=stale")
	c.Hizo(t, "rotation", "run", "warehouse/metrics-db")
	c.Hizo(t, "rotation", "run", "warehouse/session-key", "--now")
	s.startLeasedJobs(t, c, "warehouse", "etl", "backfill-of-customer-churn-features-for-the-quarterly-forecast")
}

func TestSetUpRotationWithDryRun(t *testing.T) {
	c, s := Shared(t), startRedis(t)
	s.createVault(t, c, "warehouse-setup")
	p := c.As(t, "SecurityEngineer")
	p.Click("Rotations")
	p.Click("New rotation")
	p.Type("css=dialog [name=name]", "warehouse-setup/cache")
	p.Type("css=[name=target]", "Redis")
	p.Type(`css=[name="option.save"]`, "none")
	p.Type("Administrator secret", "warehouse-setup/redis-admin")
	p.Type(`css=[name="option.host"]`, string(s))
	p.Press("Enter")
	p.Wait("Rotation would fail") // the server has no TLS
	p.Click("More options")
	p.Type(`css=[name="option.tls"]`, "disable")
	p.Click("Start dry run")
	p.Wait("Rotation would succeed, with 1 warning")
	p.Wait("The current value logs in at " + string(s))
	if _, err := c.Try("", "rotation", "status", "warehouse-setup/cache"); err == nil {
		t.Error("the dry run has stored the rotation")
	}
	p.Axe()
	p.Screenshot("rotation-dry-run")
	p.Click("Enable rotation")
	p.Wait("The rotation of warehouse-setup/cache is saved")
	p.AtMostClicks(5)

	row := `document.querySelector('[data-key="warehouse-setup/cache"]')`
	choose := func(item string) {
		p.Click("Actions for warehouse-setup/cache")
		p.Click(item)
	}
	choose("Rotate now")
	p.Click("css=dialog .primary")
	p.Until(row + `.innerText.includes("Old value expires")`)
	password := strings.TrimSpace(c.Hizo(t, "secret", "get", "warehouse-setup/cache", "--field", "password"))
	err := errors.Join(s.logIn("app", password), s.logIn("app", redisPassword))
	if err != nil || password == redisPassword {
		t.Errorf("the server should accept a new password and the old one: %v", err)
	}

	choose("Rotate now")
	p.Click("Without a grace period")
	p.Axe()
	p.Screenshot("rotate")
	p.Click("css=dialog .primary")
	p.Until(row + `.innerText.includes("2 attempts") && ` + row + `.innerText.includes("Scheduled")`)
	if s.logIn("app", password) == nil || s.logIn("app", redisPassword) == nil {
		t.Error("an old password is still valid")
	}
	choose("Pause")
	p.Wait("The schedule of warehouse-setup/cache is paused")
	p.Until(row + `.innerText.includes("Paused")`)
	choose("Resume")
	p.Until(row + `.innerText.includes("Scheduled")`)

	choose("Edit settings")
	p.Type("css=[name=every]", "Cron expression")
	p.Type("css=[name=cron]", "sometimes")
	p.Click("Save")
	p.Until(`document.querySelector("[name=cron]").ariaInvalid`)
	p.Type("css=[name=cron]", "0 3 * * *")
	p.Click("Save")
	p.Until(row + `.innerText.includes("0 3 * * *")`)
	c.Hizo(t, "rotation", "test", "warehouse-setup/cache") // the other settings are unchanged

	choose("Remove")
	p.Axe()
	p.Click("Remove rotation")
	p.Until("!" + row)
}

func TestRevokeLeases(t *testing.T) {
	c, s := Shared(t), startRedis(t)
	s.createVault(t, c, "warehouse-leases")
	s.startLeasedJobs(t, c, "warehouse-leases", "etl", "report")
	p := c.As(t, "SecurityEngineer")
	p.Go("/leases?vault=warehouse-leases")
	p.Click("css=#leases [title=Revoke]")
	p.Wait("the job that uses it loses access")
	p.Axe()
	p.Screenshot("revoke-lease")
	p.Click("css=dialog .danger")
	p.Until(`document.querySelectorAll("#leases tbody tr").length == 1`)
	p.Click("Lease roles")
	p.Click("Revoke all leases of warehouse-leases/embeddings")
	p.Wait("The role has 1 active lease.")
	p.Click("css=dialog .danger")
	p.Wait("The leases are revoked")
	p.Click("css=#leases a.name")
	p.Wait("No active leases")
}

func TestRotationScreens(t *testing.T) {
	Full(t)
	c := Start(t)
	p := c.As(t, "SecurityEngineer")
	show := func(name, path, text string) {
		p.Go(path)
		p.Wait(text)
		p.Axe()
		p.Screenshot(name)
	}
	show("rotations-empty", "/rotations", "No rotations yet")
	show("leases-empty", "/leases", "No lease roles yet")
	populateRotations(t, c)
	show("rotations", "/rotations?vault=warehouse", "Failing")
	p.Click("Actions for warehouse/cache")
	p.Axe()
	p.Screenshot("rotations-menu")
	show("leases", "/leases?vault=warehouse", "Active")
	show("lease-roles", "/leases?tab=roles", "warehouse/embeddings")
	show("rotation", "/rotations?dialog=rotation&d.name=warehouse/label-queue", "The two roles")
	p.Click("Single role")
	p.WaitGone("The two roles")
	p.Type(`css=[name="option.host"]`, "127.0.0.1:1")
	p.Click("Start dry run")
	p.Wait("Rotation would fail")
	p.Screenshot("rotation-fails")

	// Each target has a form.
	var kinds []string
	p.Eval(`[...document.querySelector("[name=target]").options].map(option => option.value)`, &kinds)
	for _, kind := range kinds {
		p.Type("css=[name=target]", kind)
		p.Until(`document.querySelector("#dialog-cli").textContent.includes("--target ` + kind + `")`)
	}
	p.Axe()
	p.Screenshot("rotation-webhook")
}
