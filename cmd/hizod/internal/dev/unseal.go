package dev

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"filippo.io/age"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizod/internal/sharefile"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
)

// autoUnsealTimeout is how long `hizod dev` waits for the nodes to unseal each other. After that
// time, it submits the key holders' unseal shares.
const autoUnsealTimeout = 10 * time.Second

// newKeyHolders generates an age identity for each key holder and returns the public keys.
func (d *clusterDir) newKeyHolders(count int) ([]string, error) {
	if err := os.MkdirAll(d.path("key-holders"), 0o700); err != nil {
		return nil, err
	}
	recipients := make([]string, 0, count)
	for i := range count {
		identity, err := age.GenerateHybridIdentity()
		if err != nil {
			return nil, err
		}
		recipient := identity.Recipient().String()
		text := "# public key: " + recipient + "\n" + identity.String() + "\n"
		if err := atomicfile.Write(d.keyHolder(i, "key"), []byte(text)); err != nil {
			return nil, err
		}
		recipients = append(recipients, recipient)
	}
	return recipients, nil
}

func (d *clusterDir) keyHolder(i int, kind string) string {
	return d.path("key-holders", strconv.Itoa(i+1)+"."+kind)
}

// saveInitResponse stores the unseal shares and the trust file, which the cluster returns only
// once.
func (d *clusterDir) saveInitResponse(response *hizov1.InitResponse) error {
	if len(response.KeyHolderShares) != keyHolderCount {
		return fmt.Errorf("initialize: %d shares for %d key holders", len(response.KeyHolderShares), keyHolderCount)
	}
	for i, share := range response.KeyHolderShares {
		if err := atomicfile.Write(d.keyHolder(i, "share"), share); err != nil {
			return err
		}
	}

	return errors.Join(
		atomicfile.Write(d.path("ca.pem"), response.CaPem),
		atomicfile.Write(d.path("trust"), []byte(response.Trust+"\n")),
	)
}

func (d *clusterDir) client() (*client.Client, error) {
	ca, err := os.ReadFile(d.path("ca.pem"))
	if err != nil {
		return nil, err
	}
	addrs := make([]string, 0, len(d.plan.Nodes))
	for _, n := range d.plan.Nodes {
		addrs = append(addrs, n.Clients)
	}
	return client.New(client.Config{Addrs: addrs, CA: ca, Token: client.TokenFile(d.path("admin.token"))})
}

// resume waits until a restarted cluster is unsealed. Normally its nodes unseal each other
// automatically. If they can't, resume submits the key holders' unseal shares.
func (c *localCluster) resume(ctx context.Context) error {
	var err error
	if c.client, err = c.dir.client(); err != nil {
		return err
	}
	begin := time.Now()
	entered := false
	for _, n := range c.nodes {
		one, err := c.client.Node(n.Clients)
		if err != nil {
			return err
		}
		err = n.waitFor(ctx, "it is unsealed", func() (bool, error) {
			status, err := NodeStatus(ctx, one)
			if err != nil || !status.GetInitialized() || status.GetLeaderId() == "" {
				return false, err
			}
			if status.GetSealed() && time.Since(begin) >= autoUnsealTimeout {
				entered = true
				return false, c.enterShares(ctx, one)
			}
			return !status.GetSealed(), nil
		})
		one.Close()
		if err != nil {
			return err
		}
	}
	how := "the nodes' own shares"
	if entered {
		how = "the key holders' shares"
	}
	c.out.step("the cluster in %s is running again, unsealed with %s", c.dir.shown, how)
	return c.login(ctx)
}

// enterShares submits the key holders' unseal shares to one node until that node is unsealed.
func (c *localCluster) enterShares(ctx context.Context, one *client.Client) error {
	for i := range unsealThreshold {
		share, err := c.dir.share(i)
		if err != nil {
			return err
		}
		response, err := one.Cluster().Unseal(ctx, &hizov1.UnsealRequest{Share: share})
		if err != nil {
			return fmt.Errorf("key holder %d's share: %w", i+1, err)
		}
		if !response.Sealed {
			return nil
		}
	}
	return nil
}

// share decrypts key holder i's share.
func (d *clusterDir) share(i int) (string, error) {
	identities, err := sharefile.ReadIdentities(d.keyHolder(i, "key"))
	if err != nil {
		return "", err
	}
	return sharefile.Read(d.keyHolder(i, "share"), identities)
}
