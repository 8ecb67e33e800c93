package throughput

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/hizo/hizo/chaos/bench/internal/baseline"
)

// baoCluster is an OpenBao or Vault cluster with connections to its leader.
type baoCluster struct {
	system
	vault   *baseline.Vault
	clients []*http.Client // HTTP clients, each with its own connection
	value   string
	keys    int
}

func startBao(ctx context.Context, dir string, o options) (*baoCluster, error) {
	vault, err := baseline.StartVault(ctx, o.bao, dir)
	if err != nil {
		return nil, err
	}
	b := &baoCluster{vault: vault, value: strings.Repeat("v", o.valueSize), keys: o.keys}
	b.system = system{name: baoName, version: vault.Version, put: b.write, read: b.get, pids: vault.PIDs()}
	for range connections {
		b.clients = append(b.clients, vault.NewClient())
	}
	for i := range b.keys {
		if err := vault.Admin(ctx, "bench/data/"+keyName(i, 0, b.keys), b.secret(), nil); err != nil {
			b.Close()
			return nil, err
		}
	}
	return b, nil
}

func (b *baoCluster) secret() baseline.Object {
	return baseline.Object{"data": baseline.Object{"value": b.value}}
}

// call sends the i-th request of a client.
func (b *baoCluster) call(ctx context.Context, client, i int, in, out any) error {
	return baseline.CallVault(ctx, b.clients[client%connections], b.vault.Addrs[0], b.vault.Token,
		"bench/data/"+keyName(client, i, b.keys), in, out)
}

func (b *baoCluster) write(ctx context.Context, client, i int) error {
	return b.call(ctx, client, i, b.secret(), nil)
}

func (b *baoCluster) get(ctx context.Context, client, i int) error {
	var got struct {
		Data struct{ Data struct{ Value string } }
	}
	err := b.call(ctx, client, i, nil, &got)
	if err == nil && got.Data.Data.Value != b.value {
		return errors.New("read an unexpected value")
	}
	return err
}

func (b *baoCluster) Close() { b.vault.Kill() }
