package main

import (
	"testing"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
)

const goodConfig = `node: n1
data_dir: /var/lib/hizo
peers:
  listen: 127.0.0.1:7301
clients:
  listen: 127.0.0.1:7300
seal:
  type: pkcs11
  pkcs11:
    module: /usr/lib/softhsm/libsofthsm2.so
    token_label: hizo-n1
    pin_file: /run/hizo/pin
`

func TestWebhookAllow(t *testing.T) {
	for text, wrong := range map[string]bool{
		"10.7.0.0/16": false, "fd00::/8": false, "10.7.0.1": true, "everywhere": true,
	} {
		cfg, err := config.Parse([]byte(goodConfig + "rotation:\n  webhook_allow: [\"" + text + "\"]\n"))
		if (err != nil) != wrong || !wrong && cfg.Rotation.WebhookAllow.Prefixes()[0].String() != text {
			t.Errorf("%s: %v", text, err)
		}
	}
}
