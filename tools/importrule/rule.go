package main

import (
	"slices"
	"strings"
)

// A layer is a folder of the repository with everything below it. If several layers match a folder, the longest name counts.
type layer string

// mayImport has the layers that each layer may import. The direction is
//
//	cmd, chaos → api → cluster → fsm;  cluster → crypto
//
// A layer may import itself, and everything that it can reach in this direction. crypto, transport, fsm and api/hizov1 import no other layer,
// but see mayImportPackage.
// cluster uses transport through the interface raft.Transport. Only cmd and the test kit clustertest import both. The test kit apitest adds the
// API to clustertest.
var mayImport = map[layer][]layer{
	"cmd":                 {"api", "api/gate", "api/hizov1", "cluster", "crypto", "fsm", "transport"},
	"chaos":               {"api", "api/apitest", "api/hizov1", "chaos/check", "chaos/history", "cluster", "cluster/clustertest", "crypto", "fsm", "transport"},
	"chaos/check":         {"api", "api/hizov1", "chaos/history", "cluster", "fsm"},
	"chaos/history":       {},
	"api":                 {"api/gate", "api/hizov1", "cluster", "crypto", "fsm", "transport"},
	"api/gate":            {"api", "api/hizov1", "cluster", "crypto", "fsm"}, // but see notPackage
	"api/apitest":         {"api", "api/hizov1", "cluster", "cluster/clustertest", "crypto", "fsm", "transport"},
	"api/hizov1":          {},
	"cluster":             {"crypto", "fsm"},
	"cluster/clustertest": {"cluster", "crypto", "fsm", "transport"},
	"crypto":              {},
	"transport":           {},
	"fsm":                 {},
	"deploy":              {},
}

// notPackage has packages that a layer must not import, although it may import others of their layer. The gate does not know the
// services in api, because all calls go from them through the gate.
var notPackage = map[layer]string{"api/gate": "api"}

// mayImportPackage has single packages that a layer may import, although it must not import the rest of their layer.
var mayImportPackage = map[layer][]string{
	"transport": {"cluster/limit", "crypto/identity"},
	"fsm":       {"crypto/identity"},
	"cluster":   {"api/audit"}, // the leader reads its archive back with the verifier that auditors use
}

// mayImportInTests has additional layers for _test.go files.
var mayImportInTests = map[layer][]layer{
	"cmd": {"api/apitest", "cluster/clustertest"},
	"api": {"api/apitest", "cluster/clustertest"},
	// The chaos tests in simulated time are in package cluster, because they need unexported names. They use the checkers of chaos.
	"cluster": {"cluster/clustertest", "transport", "chaos/check", "chaos/history"},
}

// onlyIn has packages that only some folders may import. Packages that need cgo are for the server only, because the client is built without
// cgo. Tests may import those of this repository anywhere. A key is an import path and covers everything below it.
var onlyIn = map[string][]string{
	"C":                               {"crypto/seal/pkcs11"},
	"github.com/ThalesGroup/crypto11": {"crypto/seal/pkcs11"},
	"github.com/miekg/pkcs11":         {"crypto/seal/pkcs11", "crypto/seal/softhsm"},
	"github.com/prometheus":           {"api/observe"},
	"go.opentelemetry.io":             {"api/observe", "cluster/sink"},
	module + "/crypto/seal/pkcs11":    {"crypto/seal/pkcs11", "cmd/hizod", "chaos"},
	module + "/crypto/seal/softhsm":   {"crypto/seal/softhsm", "cmd/hizod", "chaos"},
}

// testenv is the package that the tests of all layers may import.
const testenv = "crypto/testenv"

// module is the path that go.mod gives this repository.
const module = "github.com/hizo/hizo"

// layerOf returns the layer of a folder, or "" if there is none.
func layerOf(folder string) layer {
	best := layer("")
	for l := range mayImport {
		if within(folder, string(l)) && len(l) > len(best) {
			best = l
		}
	}
	return best
}

// within reports whether path is base or lies below it.
func within(path, base string) bool {
	return path == base || strings.HasPrefix(path, base+"/")
}

// breach returns the reason why a file in folder must not import path, or "" if it may.
func breach(folder string, test bool, path string) string {
	for restricted, homes := range onlyIn {
		if !within(path, restricted) {
			continue
		}
		allowed := test && within(restricted, module)
		for _, home := range homes {
			allowed = allowed || within(folder, home)
		}
		if !allowed {
			return "only " + strings.Join(homes, ", ") + " may import it (it needs cgo)"
		}
	}
	if path == module {
		return "the repository's root is not a package"
	}
	target, ours := strings.CutPrefix(path, module+"/")
	if !ours {
		return ""
	}
	from, to := layerOf(folder), layerOf(target)
	switch {
	case target == testenv && (test || strings.HasSuffix(folder, "test")):
		return ""
	case target == testenv:
		return "only tests and test kits may import " + testenv
	case notPackage[from] == target && target != "":
		return string(from) + " must not import " + target + ": it serves the services and knows none of them"
	case from == "":
		return "folder " + folder + " is not part of the layout; name it in tools/importrule/rule.go"
	case to == "":
		return "folder " + target + " is not part of the layout; name it in tools/importrule/rule.go"
	case from == to, slices.Contains(mayImportPackage[from], target), slices.Contains(mayImport[from], to), test && slices.Contains(mayImportInTests[from], to):
		return ""
	}
	return "imports go cmd, chaos → api → cluster → fsm and cluster → crypto; " +
		string(from) + " must not import " + string(to)
}
