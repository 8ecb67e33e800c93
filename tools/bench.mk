# Benchmarks: `make bench SCENARIO=NAME` runs the target bench-NAME. ARGS goes to the benchmark's program.
# No file has the name of such a target, so they need no .PHONY.

.PHONY: bench-tool
bench-tool:
	$(GO) build -ldflags '$(LDFLAGS)' -o $(TOOLS)/bench ./chaos/bench

$(TOOLS)/etcd: tools/etcd/go.mod
	$(GO) -C tools/etcd build -o ../../$@ go.etcd.io/etcd/server/v3

# Vault comes from conda-forge. VAULT=PATH uses another binary, and VAULT= leaves Vault out.
VAULT_VERSION := 2.0.1
VAULT ?= $(TOOLS)/vault-$(VAULT_VERSION)/bin/vault

$(TOOLS)/vault-%/bin/vault:
	HIZO_TEST_CONDA= tools/conda.sh vault=$*

# BEFORE=COMMIT compares with that commit in the scenarios starts, throughput, http and sizing.
# $(call build_at,PACKAGE) builds the target from the commit in its stem.
define build_at
rm -rf $@.src && mkdir -p $@.src && git archive $* | tar -x -C $@.src
$(GO) -C $@.src build -buildvcs=false -ldflags '$(LDFLAGS)' -o $(abspath $@) $(1)
rm -rf $@.src
endef

$(TOOLS)/hizod-at-%:
	$(call build_at,./cmd/hizod)

$(TOOLS)/hizo-at-%: export CGO_ENABLED := 0
$(TOOLS)/hizo-at-%:
	$(call build_at,./cmd/hizo)

$(TOOLS)/bench-at-%:
	$(call build_at,./chaos/bench)

HIZOD_BEFORE := $(BEFORE:%=$(TOOLS)/hizod-at-%)
HIZO_BEFORE  := $(BEFORE:%=$(TOOLS)/hizo-at-%)
BENCH_BEFORE := $(BEFORE:%=$(TOOLS)/bench-at-%)

bench-starts: hizo hizod bench-tool $(VAULT) $(HIZOD_BEFORE) $(HIZO_BEFORE) ## Compare job starts and bursts with Vault, and write build/bench/starts.md; BEFORE=COMMIT adds that commit (6 minutes)
	@tools/install-deps.sh --require softhsm2
	$(TOOLS)/bench starts $(HIZOD_BEFORE:%=-before %) $(HIZO_BEFORE:%=-before-hizo %) $(VAULT:%=-vault %) -out build/bench/starts.md $(ARGS)

bench-last-use: hizod bench-tool ## Measure the leader's CPU time per job start, and how much of it tracks last use (2 minutes)
	@tools/install-deps.sh --require softhsm2
	$(TOOLS)/bench starts -only cpu $(ARGS)
	$(GO) test ./fsm -run '^$$' -bench LastUse -benchtime 10s

bench-throughput: hizod bench-tool $(TOOLS)/etcd $(HIZOD_BEFORE) ## Compare the speed with etcd, and write build/bench/throughput.md; BEFORE=COMMIT adds that commit, ARGS='-bao PATH' adds OpenBao or Vault
	@tools/install-deps.sh --require softhsm2
	$(TOOLS)/bench throughput $(HIZOD_BEFORE:%=-before %) -http-cost -etcd $(TOOLS)/etcd -out build/bench/throughput.md $(ARGS)

bench-http: hizod bench-tool $(HIZOD_BEFORE) ## Compare the CPU time of a gRPC reveal with HTTP, and with BEFORE=COMMIT (3 minutes)
	@tools/install-deps.sh --require softhsm2
	$(TOOLS)/bench http $(HIZOD_BEFORE:%=-before %) $(ARGS)

bench-connect: build ## Measure PostgreSQL directly and through the broker, and fail outside the limits of docs/internals/testing.md
	api/python/test.sh -e connect -- bench.py $(ARGS)

bench-tokens: ## Measure new client connections on fast and slow tokens (docs/concepts/high-availability.md; 5 minutes)
	$(GO) test ./api -run '^$$' -bench Tokens -benchtime 1x

bench-dos: hizod bench-tool ## Measure denial-of-service attacks on a cluster, and fail outside the limits of docs/concepts/high-availability.md (15 minutes)
	@tools/install-deps.sh softhsm2 iproute2 nftables
	$(TOOLS)/bench dos $(ARGS)

bench-failover: hizod bench-tool ## Measure pauses when the leader dies or changes, and write build/bench/failover.md; ARGS='-trials 5'
	@tools/install-deps.sh softhsm2
	$(TOOLS)/bench failover -out build/bench/failover.md $(ARGS)

bench-overload: hizod bench-tool ## Measure goodput at five times the load that the cluster can serve, and fail below 80% of the peak
	$(TOOLS)/bench overload $(ARGS)

bench-vaults: hizod bench-tool ## Compare a team's job starts and lists with 1 and 1,000 vaults, and fail above 1.1 times the cost
	$(TOOLS)/bench vaults $(ARGS)

bench-growth: hizod bench-tool ## Compare clusters of 100,000 and 10,000,000 audit records, and fail if the large one costs twice as much (20 GB of disk)
	@tools/install-deps.sh softhsm2 iproute2 nftables
	$(TOOLS)/bench growth $(ARGS)

bench-leases: ## Measure a node with 100,000 leases: its start, and other requests while all leases expire
	$(GO) test ./fsm -run '^$$' -bench OpenWithLeases -benchtime 100x
	$(GO) test ./cluster/lease -run '^$$' -bench LeasesExpire -benchtime 1x -timeout 30m

bench-regions: hizo hizod bench-tool ## Measure a cluster across regions, and fail above 1.5 times the round trips that a call needs (docs/operate/multi-region.md; 3 minutes)
	@tools/install-deps.sh iproute2 nftables
	$(TOOLS)/bench regions $(ARGS)

bench-sizing: bench-tool $(BENCH_BEFORE) ## Measure disk and memory for 1,000,000 secrets and 10,000,000 audit records; ARGS='-secrets 100000'
	$(TOOLS)/bench sizing $(BENCH_BEFORE:%=-before %) $(ARGS)

bench-audit: ## Search, archive, prune, verify and restore 10,000,000 audit records (10 GB in TMPDIR); ARGS='-records 300000'
	$(GO) test -vet=off -count=1 -v -timeout 2h ./chaos/retention -run TestLongLog_Slow -records 10000000 $(ARGS)

bench-web: build ## Measure the web UI with 20,000 secrets and 500 open pages, and fail outside the limits of docs/operate/web-ui.md
	HIZO_BIN=$(abspath bin) $(GO) -C tools/browser test -vet=off -run '^$$' -bench . -benchtime 1x

bench-scan: ## Scan 2 GB of weights for 500 values, and fail below 90 MB/s or the speed of grep, or above 150 MB; ARGS='-mb 200'
	$(GO) test -vet=off ./cmd/hizo/internal/scan -run '^$$' -bench Weights -benchtime 3x -timeout 30m -mb 2000 $(ARGS)

bench-config: ## Fail if `hizo config plan` of 2,000 unchanged objects takes more than twice the time of their export
	$(GO) test -vet=off ./cmd/hizo/internal/settings -run '^$$' -bench UnchangedPlan -benchtime 5x

bench-micro: ## Run the Go benchmarks (memory per reveal, state-machine cost per record)
	$(GO) test -run '^$$' -bench . -benchmem $(PKG)
