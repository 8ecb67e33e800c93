# Everything is built into bin/ and build/, which git ignores. `make help` lists the targets.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

GO       ?= go
PKG      ?= ./...
FUZZTIME ?= 10s
LDFLAGS  := -s -w

# The flags of all Go commands, also in scripts. Builds, tests and checks use the same flags, because Go compiles every package again for other
# ones.
#   netgo         Go looks up host names instead of the C library. So hizo, which has no cgo, and hizod share compiled packages.
#   pebblegozstd  without the zstd library in C, because the database does not compress
#   grpcnotrace   gRPC without its own traces, which nothing uses
TAGS := netgo,pebblegozstd,grpcnotrace
export GOFLAGS := $(strip -trimpath -tags=$(TAGS) $(filter-out -trimpath -tags=%,$(GOFLAGS)))

TOOLS := build/tools
GO_FILES = git ls-files --cached --others --exclude-standard '*.go'

##@ Start here

.PHONY: help
help: ## Show this list
	@awk 'BEGIN {FS = ":.*## "} \
	  /^##@/ {printf "\n%s\n", substr($$0, 5)} \
	  /^[a-z0-9-]+:.*## / {printf "  make %-12s %s\n", $$1, $$2}' $(MAKEFILE_LIST)
	@printf '\nVariables: PKG=./fsm/... narrows test, race and microbench; FUZZTIME=1m; RACE=1 for test; GO=/path/to/go\n'

.PHONY: demo
demo: build ## Show three nodes, a training job with a password, a killed leader and the audit log (under two minutes); HSM=tpm
	@tools/install-deps.sh $(if $(filter tpm,$(HSM)),swtpm,softhsm2) python3 postgresql pgbouncer
	@deploy/demo/demo.sh $(HSM)

# The race detector makes tests many times slower. RACE=1 uses it for packages and tests in which goroutines share data: RACE_PKG, and some tests
# of whole clusters and of the state machine. All other packages are in PLAIN_PKG. `make race` uses it everywhere. With RACE=1, `go test` does
# not run vet, because `make vet` does.
RACE_PKG     = ./cluster/lease ./cluster/limit ./cluster/meter ./cluster/logstore ./cluster/clustertest ./transport ./api/client/... ./api/auth ./crypto/...
RACE_CLUSTER = TestSim$$|TestConcurrentRecords|TestGroupCommit|TestProposalOutcomes|TestHolding|TestShutdownAnswers|TestKillLeader|TestTransferUnderLoad|TestForwardedRecords|TestColdRestart$$
RACE_FSM     = TestReadersDuringSwap|TestUnderRaft
# The slowest packages come first, so that they don't run alone at the end.
PLAIN_PKG = ./chaos/... ./cmd/... ./cluster ./cluster/rotate/... ./cluster/schedule ./cluster/sink/... ./cluster/target/... ./api ./api/apierror ./api/apitest ./api/audit ./api/auth/... ./api/bootstrap ./api/gate ./api/hizov1 ./api/inject \
	./api/name ./api/observe ./api/policy ./api/protocol ./api/seal ./api/vaultapi/... ./api/web ./cluster/backup/... ./fsm/... ./deploy/...

.PHONY: test
test: ## Run all tests (installs missing programs if possible); RACE=1: some with the race detector
	@tools/install-deps.sh busybox curl jq gcc softhsm2 swtpm swtpm-tools openssl openssh-client python3 python3-boto3 faketime postgresql pgbouncer mariadb-server redis-server slapd prometheus rabbitmq-server etcd-server rsyslog rsyslog-relp rsyslog-openssl
ifdef RACE
	$(GO) test -vet=off -race -timeout 10m $(RACE_PKG)
	$(GO) test -vet=off -race -timeout 10m ./cluster -run '$(RACE_CLUSTER)'
	$(GO) test -vet=off -race -timeout 10m ./fsm -run '$(RACE_FSM)'
	$(GO) test -vet=off -p 2 -parallel 3 -timeout 20m $(PLAIN_PKG) # most tests wait for processes and elections, so run more of them than there are processors, but not so many that leaders miss heartbeats
else
	$(GO) test -timeout 10m $(PKG)
endif
	$(GO) -C tools test ./...
	$(GO) -C tools/bench test ./...
	$(GO) -C tools/manifests test -count=1 ./... # it reads files outside of its module, whose changes Go's test cache does not notice

.PHONY: test-landscapes
test-landscapes: $(TOOLS)/versitygw ## Rotate at real servers with replicas, poolers, fail-overs and limits; `make test` runs the shortest of each kind
	@tools/install-deps.sh --require postgresql pgbouncer slapd rabbitmq-server etcd-server jupyterhub mariadb-server redis-server
	@mkdir -p build
	CI=true $(GO) test ./cluster/rotate -run '^TestLandscape' -landscapes -count=1 -timeout 30m -v | tee build/landscapes.txt | grep -v '^=== \|landscape tried'
	@tried=$$(grep -c 'landscape tried' build/landscapes.txt); echo "$$tried combinations"; [ "$$tried" -ge 60 ]

.PHONY: test-token
test-token: token-suite ## Test your token and print its line for docs/tokens.md: MODULE=… LABEL=… PIN_FILE=…, or TPM=/dev/tpmrm0
	@[ -n '$(MODULE)$(TPM)' ] || { echo 'usage: make test-token MODULE=LIBRARY LABEL=TOKEN PIN_FILE=FILE, or make test-token TPM=DEVICE'; exit 2; }
	@exec $(TOOLS)/token.test -dir build/tokens -module '$(MODULE)' -label '$(LABEL)' -pin-file '$(PIN_FILE)' -tpm '$(TPM)'

.PHONY: test-tokens
test-tokens: build token-suite ## Test all tokens of Debian's packages, with a cluster on each that works (root); TOKENS='nss remote'
	@tools/install-deps.sh --require iproute2 opensc softhsm2 swtpm tpm2-tools p11-kit libnss3-tools opencryptoki \
	  libtpm2-pkcs11-1 libtpm2-pkcs11-tools tpm2-abrmd libtss2-tcti-tabrmd0 dbus-daemon
	@tools/tokens/run.sh $(TOKENS)

# The suite is a program of its own, because `go test` would end it after a time limit, before it has removed its keys.
.PHONY: token-suite
token-suite:
	@$(GO) test -c -vet=off -o $(TOOLS)/token.test ./crypto/seal/sealtest

.PHONY: test-windows
test-windows: hizod ## Test the client for Windows under Wine, against a real cluster
	@tools/install-deps.sh --require wine wine64 binutils-mingw-w64-x86-64
	GO='$(GO)' cmd/hizo/windowstest/wine.sh $(TESTFLAGS)

.PHONY: test-dist
test-dist: dist ## Check that another clone gives the same release, and install the release
	@tools/install-deps.sh --require mandoc python3
	PGO='$(PGO)' deploy/release/test.sh

.PHONY: test-sinks
test-sinks: ## Send the audit log to rsyslog and to the OpenTelemetry collector's receivers, which this builds
	@tools/install-deps.sh --require rsyslog rsyslog-relp rsyslog-openssl
	$(GO) -C tools/collector build -o $(abspath $(TOOLS))/collector .
	CI=true $(GO) test -vet=off ./cluster/sink -run '^Test(Conformance|ReceiversCatchUp)$$' -count=1 -v -collector $(abspath $(TOOLS))/collector

.PHONY: test-slurm
test-slurm: ## Run docs/slurm.md on Debian's Slurm with two nodes (root); about a minute
	@tools/install-deps.sh --require slurm-wlm munge postgresql
	$(GO) test -vet=off ./cmd/hizo -run '^TestSlurm$$' -slurm -count=1 -v

.PHONY: test-guides
test-guides: ## Run the commands of all guides, also with Jupyter and podman (root); see docs/examples.md
	@tools/install-deps.sh --require postgresql jupyter-client python3-ipykernel podman runc busybox
	$(GO) test ./cmd/hizo -run '^TestGuides$$' -all-guides -count=1

.PHONY: test-clients
test-clients: build ## Run stock clients of Vault against three nodes and kill the leader (tools/clients/README.md); CLIENTS=hvac
	GO='$(GO)' tools/clients/run.sh $(CLIENTS)

.PHONY: test-python
test-python: build $(TOOLS)/versitygw ## Lint and test the Python package against three nodes, with the newest libraries
	api/python/test.sh -e lint,newest

.PHONY: test-python-all
test-python-all: build $(TOOLS)/versitygw ## The same on every Python found, and all adapters at their oldest and newest versions (some GB)
	api/python/test.sh

PROOFFLAGS ?= --seconds 600 --kills 2
.PHONY: test-python-long
test-python-long: build ## Train for ten minutes while passwords rotate and leaders die; PROOFFLAGS='--seconds 60 --kills 1'
	api/python/test.sh -e proof -- $(PROOFFLAGS)

CONNECTFLAGS ?=
.PHONY: test-connect
test-connect: build ## Test the broker with stock clients, a hostile job and a rotation every second (root); CONNECTFLAGS='--rotations 60'
	@tools/install-deps.sh --require git
	api/python/test.sh -e connect -- -m pytest -q $(CONNECTFLAGS)

WEBFLAGS ?= -full
.PHONY: test-web
test-web: build ## Test the web page in Chromium against three nodes; WEBFLAGS= runs the short tests, WEBFLAGS=-pictures writes docs/web
	@tools/install-deps.sh --require chromium npm
	HIZO_BIN=$(abspath bin) $(GO) -C tools/browser test -vet=off -count=1 -timeout 20m $(WEBFLAGS)

.PHONY: test-compose
test-compose: build ## Test the cluster in containers of deploy/compose (root; installs podman); under two minutes
	@tools/install-deps.sh --require softhsm2 debootstrap podman runc podman-compose netavark aardvark-dns iptables
	HIZO_TEST_COMPOSE=1 $(GO) test ./deploy/compose -count=1 -timeout 10m -v

##@ Build

.PHONY: build
build: hizo hizod ## Build bin/hizo (static, no cgo) and bin/hizod (cgo, for PKCS#11)

.PHONY: hizo
hizo: ## Build the client alone; needs no C compiler
	CGO_ENABLED=0 $(GO) build -ldflags '$(LDFLAGS)' -o bin/hizo ./cmd/hizo

.PHONY: hizod
hizod: ## Build the server alone
	@tools/install-deps.sh gcc
	CGO_ENABLED=1 $(GO) build -pgo=$(or $(PGO),off) -ldflags '$(LDFLAGS)' -o bin/hizod ./cmd/hizod

# Packages, releases and the image are optimised by a profile (`make profile`). Go compiles everything again for that, which takes minutes. PGO=off saves
# them.
deb dist test-dist image bench bench-http: PGO ?= cmd/hizod/bench.pgo

.PHONY: deb
deb: build ## Build the Debian packages hizo and hizod into build/deb
	@deploy/debian/build.sh

.PHONY: dist
dist: ## Build the archives of a release into build/dist (deploy/release/README.md); CLIENTS=darwin/arm64 SERVERS=linux/amd64
	GO='$(GO)' GOFLAGS='-trimpath -tags=$(TAGS)' PGO='$(PGO)' CYCLONEDX=$(CYCLONEDX) deploy/release/build.sh

.PHONY: laptops
laptops: ## Check that the client builds for macOS and Windows
	CGO_ENABLED=0 GOOS=darwin GOARCH=arm64 $(GO) build -ldflags '$(LDFLAGS)' -o build/darwin/ ./cmd/hizo
	CGO_ENABLED=0 GOOS=windows GOARCH=amd64 $(GO) build -ldflags '$(LDFLAGS)' -o build/windows/ ./cmd/hizo

.PHONY: sbom
sbom: build ## List all modules that are in bin/hizo and bin/hizod (an SBOM in CycloneDX), in build/sbom
	@mkdir -p build/sbom
	for program in hizo hizod; do $(GO) run $(CYCLONEDX) bin -json -std -output build/sbom/$$program.cdx.json bin/$$program; done

.PHONY: image
image: build ## Build the container image localhost/hizo:local with podman or docker; BASE=IMAGE, ENGINE=docker
	BASE='$(BASE)' deploy/compose/build

.PHONY: generate
generate: tools ## Regenerate Go code from api/**/*.proto (installs protoc when missing)
	@tools/install-deps.sh --require protobuf-compiler
	tools/generate.sh $(TOOLS)

.PHONY: test-agent-crowd
test-agent-crowd: ## Count the records of 10,000 processes at one agent, and of 1,000 agents (needs 20,000 file descriptors)
	$(GO) test ./cmd/hizo/internal/agent -v -timeout 30m -run 'TestOnDemand/(crowd|fleet)' -processes 10000 -hosts 1000

.PHONY: tools
tools: ## Build the pinned development tools into build/tools
	@mkdir -p $(TOOLS)
	@$(GO) -C tools build -o ../$(TOOLS)/ tool ./importrule ./protoc-gen-repeatable ./protoc-gen-openapi

# The S3 server takes 200 s of processor time to build, so it is a module of its own.
$(TOOLS)/versitygw: tools/s3/go.mod
	@mkdir -p $(TOOLS)
	$(GO) -C tools/s3 build -o ../../$@ github.com/versity/versitygw/cmd/versitygw

.PHONY: s3
s3: $(TOOLS)/versitygw ## Build the pinned S3 server into build/tools and test backups and the audit archive against it
	$(GO) test -count=1 ./cluster/backup/s3
	$(GO) test -vet=off ./chaos/retention -run TestS3

.PHONY: goflags
goflags: ## Print the flags for Go; set them as GOFLAGS, and `go test` by hand uses the same compiled packages
	@echo '$(GOFLAGS)'

.PHONY: clean
clean: ## Remove bin/ and build/
	rm -rf bin build

##@ Check

.PHONY: lint
lint: fmt-check imports generated vet staticcheck ## Run the checks fmt-check, imports, generated, vet and staticcheck

.PHONY: fmt-check
fmt-check: ## Check that all Go files are formatted
	@unformatted=$$($(GO_FILES) | xargs -r gofmt -l); \
	if [ -n "$$unformatted" ]; then echo "not formatted (run gofmt -w):"; echo "$$unformatted"; exit 1; fi

.PHONY: imports
imports: tools ## Check that packages import each other in one direction only
	@$(TOOLS)/importrule .

.PHONY: generated
generated: tools ## Check that the generated code matches the .proto files
	@tools/install-deps.sh --require protobuf-compiler
	@tools/generate.sh --check $(TOOLS)

.PHONY: tested
tested: ## Check that `make test RACE=1` runs all packages with tests
	@left=$$(comm -23 <($(GO) list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' ./... | sort -u) \
	  <($(GO) list $(RACE_PKG) $(PLAIN_PKG) | sort -u)); \
	if [ -n "$$left" ]; then echo "in neither RACE_PKG nor PLAIN_PKG: $$left"; exit 1; fi

.PHONY: vet
vet: ## Run go vet in all modules
	$(GO) vet ./...
	$(GO) -C tools vet ./...
	$(GO) -C tools/bench vet ./...
	$(GO) -C tools/manifests vet ./...
	$(GO) -C tools/browser vet ./...

.PHONY: staticcheck
staticcheck: tools ## Run staticcheck in all modules
	$(TOOLS)/staticcheck ./...
	cd tools && ../$(TOOLS)/staticcheck ./...
	cd tools/bench && ../../$(TOOLS)/staticcheck ./...
	cd tools/browser && ../../$(TOOLS)/staticcheck ./...
	cd tools/manifests && ../../$(TOOLS)/staticcheck ./...

# Both tools need other modules than Hizo does, so they run at a fixed version and are in no go.mod of ours.
GOVULNCHECK := golang.org/x/vuln/cmd/govulncheck@v1.11.0
CYCLONEDX   := github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v1.10.0

.PHONY: vulncheck
vulncheck: ## Look for known vulnerabilities in Go and in the modules that the programs use
	@if ! curl -fsS -m 10 -o /dev/null https://vuln.go.dev/index/db.json; then \
	  echo "NOT CHECKED: this machine does not reach the database of vulnerabilities, https://vuln.go.dev"; exit 0; fi; \
	$(GO) run $(GOVULNCHECK) ./cmd/...

.PHONY: race
race: ## Run all tests with the race detector (slow)
	$(GO) test -race -timeout 30m $(PKG)

.PHONY: chaos
chaos: hizod ## Run random faults on real clusters for ten minutes and check all promises; CHAOSFLAGS='-seed 7 -seeds 1 -keep'
	@tools/install-deps.sh softhsm2 iproute2 nftables redis-server
	@mkdir -p $(TOOLS)
	$(GO) build -o $(TOOLS)/chaos ./chaos/run
	$(GO) run ./chaos/probed -o $(TOOLS)/hizod-probed
	$(TOOLS)/chaos -hizod bin/hizod -probed $(TOOLS)/hizod-probed -dir build/chaos -for 10m $(CHAOSFLAGS)

.PHONY: chaos-smoke
chaos-smoke: hizod ## The same for two seeds, under two minutes
	@tools/install-deps.sh softhsm2 iproute2 nftables redis-server
	@mkdir -p $(TOOLS)
	$(GO) build -o $(TOOLS)/chaos ./chaos/run
	$(GO) run ./chaos/probed -o $(TOOLS)/hizod-probed
	$(TOOLS)/chaos -hizod bin/hizod -probed $(TOOLS)/hizod-probed -dir build/chaos-smoke -seed 1 -seeds 2 -duration 10s $(CHAOSFLAGS)

.PHONY: soak
soak: hizod ## Run a steady load for an hour, and fail if a node keeps growing (docs/soak.md); SOAKFLAGS='-for 24h'
	@tools/install-deps.sh softhsm2 iproute2 nftables redis-server
	$(GO) build -o $(TOOLS)/soak ./chaos/soak
	$(TOOLS)/soak $(SOAKFLAGS)

.PHONY: test-crowds
test-crowds: ## Check that clients are served while strangers attack a real cluster (a short bench-crowds)
	@$(MAKE) bench-crowds BENCHFLAGS='-each=false -growth 0 -rounds 45'

.PHONY: chaos-fast
chaos-fast: ## Run 20,000 seeds of random faults in simulated time; SIMFLAGS='-sim.seed 5 -sim.seeds 1'
	GOGC=400 $(GO) test ./cluster -run 'Test(Sim|Exact)$$' -count=1 -timeout 60m -v -sim.seeds 10000 $(SIMFLAGS) | grep -v '^ *\(---\|===\) .*\(PASS\|RUN\|CONT\|PAUSE\|NAME\)'

.PHONY: chaos-bugs
chaos-bugs: ## Check that these tests find bugs that were added on purpose (chaos/BUGS.md)
	@tools/install-deps.sh softhsm2 iproute2 nftables redis-server
	@mkdir -p $(TOOLS)
	$(GO) build -o $(TOOLS)/bugs ./chaos/bugs
	$(TOOLS)/bugs -dir build/bugs

.PHONY: deb-test
deb-test: deb ## Install, start, upgrade and purge the Debian packages on a simulated machine with systemd (root)
	@tools/install-deps.sh --require systemd dbus iproute2 softhsm2
	deploy/debian/test.sh

.PHONY: deploy-systemd
deploy-systemd: deb ## Run all commands of deploy/systemd/README.md on five simulated machines (root)
	@tools/install-deps.sh --require systemd iproute2 softhsm2
	deploy/systemd/five.sh

.PHONY: deploy-tpm
deploy-tpm: deb ## Run all commands of docs/tpm.md on a simulated machine with a software TPM (root)
	@tools/install-deps.sh --require systemd dbus iproute2 swtpm tpm-udev openssl python3-minimal
	deploy/systemd/tpm.sh

.PHONY: runbooks
runbooks: deb ## Like deploy-systemd with docs/runbooks, and write the output into these pages
	@tools/install-deps.sh --require systemd dbus iproute2 softhsm2
	deploy/debian/next.sh
	deploy/systemd/five.sh --record docs/runbooks/upgrade.md docs/runbooks/disaster-recovery.md

.PHONY: sentences
sentences: ## Print 100 random sentences of code and docs, for readers who do not know the project; SEED=7
	@$(GO) -C tools run ./sentences -root .. -seed $(or $(SEED),1)

.PHONY: fuzz
fuzz: ## Run each fuzz target for FUZZTIME
	@GO='$(GO)' tools/fuzz.sh $(FUZZTIME)

$(TOOLS)/etcd: tools/etcd/go.mod
	$(GO) -C tools/etcd build -o ../../$@ go.etcd.io/etcd/server/v3

# The builds that `make bench` compares with. Any commit will do as BEFORE. WITHOUT_HTTP is the last one that had only gRPC.
BEFORE       ?= a47d082
WITHOUT_HTTP := 4cd1b82
$(sort $(TOOLS)/$(BEFORE) $(TOOLS)/$(WITHOUT_HTTP)):
	rm -rf $@.src && mkdir -p $@.src && git archive $(@F) | tar -x -C $@.src
	$(GO) -C $@.src build -buildvcs=false -o $(abspath $@) ./cmd/hizod
	rm -rf $@.src

.PHONY: bench
bench: hizod $(TOOLS)/etcd $(TOOLS)/$(BEFORE) $(TOOLS)/$(WITHOUT_HTTP) ## Compare the speed with etcd and the commit BEFORE, and write docs/bench.md; BENCHFLAGS='-bao PATH' adds OpenBao or Vault
	@tools/install-deps.sh --require softhsm2
	@$(GO) -C tools/bench build -o ../../$(TOOLS)/bench .
	$(TOOLS)/bench -hizod bin/hizod -before $(TOOLS)/$(BEFORE) -without-http $(TOOLS)/$(WITHOUT_HTTP) -etcd $(TOOLS)/etcd -dir build/bench -out docs/bench.md $(BENCHFLAGS)

.PHONY: bench-http
bench-http: hizod $(TOOLS)/$(WITHOUT_HTTP) ## Only the part of bench that compares HTTP with gRPC (3 minutes); PGO=off builds both without a profile
	@tools/install-deps.sh --require softhsm2
	@$(GO) -C tools/bench build -o ../../$(TOOLS)/bench .
	$(TOOLS)/bench -hizod bin/hizod -without-http $(TOOLS)/$(WITHOUT_HTTP) -ops '' -dir build/bench $(BENCHFLAGS)

.PHONY: profile
profile: ## Profile each node under the load of the benchmark into build/profiles, and write the profile that packages are optimised by
	rm -rf build/profiles && mkdir -p build/profiles
	$(GO) build -tags=$(TAGS),profile -o $(TOOLS)/hizod-profile ./cmd/hizod
	@$(GO) -C tools/bench build -o ../../$(TOOLS)/bench .
	PROFILES=$(abspath build/profiles) $(TOOLS)/bench -hizod $(TOOLS)/hizod-profile -rounds 1 -duration 6s $(BENCHFLAGS)
	$(GO) -C tools/bench run ./merge $(abspath build/profiles)/*.cpu >cmd/hizod/bench.pgo

.PHONY: bench-connect
bench-connect: build ## Measure PostgreSQL directly and through the broker, and fail outside the limits of docs/connect-tests.md
	api/python/test.sh -e connect -- bench.py $(BENCHFLAGS)

.PHONY: bench-tokens
bench-tokens: ## Measure new client connections on fast and slow tokens (docs/crowds.md; 5 minutes)
	$(GO) test ./api -run '^$$' -bench Tokens -benchtime 1x

.PHONY: bench-crowds
bench-crowds: hizod ## Measure what strangers can do to a cluster, and fail outside the limits of docs/crowds.md (15 minutes)
	@tools/install-deps.sh softhsm2 iproute2 nftables
	$(GO) build -o $(TOOLS)/crowdbench ./chaos/crowdbench
	$(TOOLS)/crowdbench $(BENCHFLAGS)

.PHONY: bench-failover
bench-failover: hizod ## Measure pauses when the leader dies or changes, and write docs/failover.md; BENCHFLAGS='-trials 5'
	@tools/install-deps.sh softhsm2
	@mkdir -p $(TOOLS) docs
	@$(GO) -C tools/bench build -o ../../$(TOOLS)/failover ./failover
	$(TOOLS)/failover -hizod bin/hizod -dir build/failover -out docs/failover.md $(BENCHFLAGS)

.PHONY: bench-growth
bench-growth: hizod ## Compare clusters of 100,000 and 10,000,000 audit records, and fail if the large one costs twice as much (20 GB of disk)
	@tools/install-deps.sh softhsm2 iproute2 nftables
	$(GO) build -o $(TOOLS)/growthbench ./chaos/growthbench
	$(TOOLS)/growthbench $(BENCHFLAGS)

.PHONY: bench-leases
bench-leases: ## Measure a node with 100,000 leases: its start, and other requests while all leases expire
	$(GO) test ./fsm -run '^$$' -bench OpenWithLeases -benchtime 100x
	$(GO) test ./cluster/lease -run '^$$' -bench LeasesExpire -benchtime 1x -timeout 30m

.PHONY: bench-regions
bench-regions: hizo hizod ## Measure a cluster across regions, and fail above 1.5 times the round trips that a call needs (docs/regions.md; 3 minutes)
	@tools/install-deps.sh iproute2 nftables
	$(GO) build -o $(TOOLS)/regionbench ./chaos/regionbench
	$(TOOLS)/regionbench $(BENCHFLAGS)

$(TOOLS)/sizing-%:
	rm -rf $@.src && mkdir -p $@.src && git archive $* | tar -x -C $@.src
	$(GO) -C $@.src/tools/bench build -buildvcs=false -o $(abspath $@) ./sizing
	rm -rf $@.src

.PHONY: bench-sizing
bench-sizing: $(TOOLS)/sizing-4cd1b82 ## Measure disk and memory for 1,000,000 secrets and 10,000,000 audit records; BENCHFLAGS='-secrets 100000'
	@mkdir -p $(TOOLS)
	@$(GO) -C tools/bench build -o ../../$(TOOLS)/sizing ./sizing
	$(TOOLS)/sizing -before $< -dir build/sizing $(BENCHFLAGS)

.PHONY: bench-audit
bench-audit: ## Search, archive, prune, verify and restore 10,000,000 audit records (10 GB in TMPDIR); BENCHFLAGS='-records 300000'
	$(GO) test -vet=off -count=1 -v -timeout 2h ./chaos/retention -run TestLongLog -records 10000000 $(BENCHFLAGS)

.PHONY: bench-web
bench-web: build ## Measure the web page with 20,000 secrets and 500 open pages, and fail outside the limits of docs/web.md
	HIZO_BIN=$(abspath bin) $(GO) -C tools/browser test -vet=off -run '^$$' -bench . -benchtime 1x

.PHONY: microbench
microbench: ## Run the Go benchmarks (memory per reveal, state-machine cost per record)
	$(GO) test -run '^$$' -bench . -benchmem $(PKG)
