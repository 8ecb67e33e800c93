# Benchmarks: `make bench SCENARIO=NAME` runs the target bench-NAME. ARGS goes to the benchmark's program.
# No file has the name of such a target, so they need no .PHONY.

$(TOOLS)/etcd: tools/etcd/go.mod
	$(GO) -C tools/etcd build -o ../../$@ go.etcd.io/etcd/server/v3

# BEFORE=COMMIT adds that commit to bench-throughput and bench-sizing.
$(TOOLS)/hizod-at-%:
	rm -rf $@.src && mkdir -p $@.src && git archive $* | tar -x -C $@.src
	$(GO) -C $@.src build -buildvcs=false -o $(abspath $@) ./cmd/hizod
	rm -rf $@.src

bench-throughput: hizod $(TOOLS)/etcd $(BEFORE:%=$(TOOLS)/hizod-at-%) ## Compare the speed with etcd, and write docs/bench.md; BEFORE=COMMIT adds that commit, ARGS='-bao PATH' adds OpenBao or Vault
	@tools/install-deps.sh --require softhsm2
	@$(GO) -C tools/bench build -o ../../$(TOOLS)/bench .
	$(TOOLS)/bench -hizod bin/hizod $(BEFORE:%=-before $(TOOLS)/hizod-at-%) -http-cost -etcd $(TOOLS)/etcd -dir build/bench -out docs/bench.md $(ARGS)

bench-http: hizod ## Only the part of throughput that compares HTTP with gRPC (3 minutes)
	@tools/install-deps.sh --require softhsm2
	@$(GO) -C tools/bench build -o ../../$(TOOLS)/bench .
	$(TOOLS)/bench -hizod bin/hizod -http-cost -ops '' -dir build/bench $(ARGS)

bench-connect: build ## Measure PostgreSQL directly and through the broker, and fail outside the limits of docs/connect-tests.md
	api/python/test.sh -e connect -- bench.py $(ARGS)

bench-tokens: ## Measure new client connections on fast and slow tokens (docs/dos.md; 5 minutes)
	$(GO) test ./api -run '^$$' -bench Tokens -benchtime 1x

bench-dos: hizod ## Measure denial-of-service attacks on a cluster, and fail outside the limits of docs/dos.md (15 minutes)
	@tools/install-deps.sh softhsm2 iproute2 nftables
	$(GO) build -o $(TOOLS)/dosbench ./chaos/dosbench
	$(TOOLS)/dosbench $(ARGS)

bench-failover: hizod ## Measure pauses when the leader dies or changes, and write docs/failover.md; ARGS='-trials 5'
	@tools/install-deps.sh softhsm2
	@mkdir -p $(TOOLS) docs
	@$(GO) -C tools/bench build -o ../../$(TOOLS)/failover ./failover
	$(TOOLS)/failover -hizod bin/hizod -dir build/failover -out docs/failover.md $(ARGS)

bench-growth: hizod ## Compare clusters of 100,000 and 10,000,000 audit records, and fail if the large one costs twice as much (20 GB of disk)
	@tools/install-deps.sh softhsm2 iproute2 nftables
	$(GO) build -o $(TOOLS)/growthbench ./chaos/growthbench
	$(TOOLS)/growthbench $(ARGS)

bench-leases: ## Measure a node with 100,000 leases: its start, and other requests while all leases expire
	$(GO) test ./fsm -run '^$$' -bench OpenWithLeases -benchtime 100x
	$(GO) test ./cluster/lease -run '^$$' -bench LeasesExpire -benchtime 1x -timeout 30m

bench-regions: hizo hizod ## Measure a cluster across regions, and fail above 1.5 times the round trips that a call needs (docs/regions.md; 3 minutes)
	@tools/install-deps.sh iproute2 nftables
	$(GO) build -o $(TOOLS)/regionbench ./chaos/regionbench
	$(TOOLS)/regionbench $(ARGS)

$(TOOLS)/sizing-%:
	rm -rf $@.src && mkdir -p $@.src && git archive $* | tar -x -C $@.src
	$(GO) -C $@.src/tools/bench build -buildvcs=false -o $(abspath $@) ./sizing
	rm -rf $@.src

bench-sizing: $(BEFORE:%=$(TOOLS)/sizing-%) ## Measure disk and memory for 1,000,000 secrets and 10,000,000 audit records; ARGS='-secrets 100000'
	@mkdir -p $(TOOLS)
	@$(GO) -C tools/bench build -o ../../$(TOOLS)/sizing ./sizing
	$(TOOLS)/sizing $(addprefix -before ,$^) -dir build/sizing $(ARGS)

bench-audit: ## Search, archive, prune, verify and restore 10,000,000 audit records (10 GB in TMPDIR); ARGS='-records 300000'
	$(GO) test -vet=off -count=1 -v -timeout 2h ./chaos/retention -run TestLongLog_Slow -records 10000000 $(ARGS)

bench-web: build ## Measure the web page with 20,000 secrets and 500 open pages, and fail outside the limits of docs/web.md
	HIZO_BIN=$(abspath bin) $(GO) -C tools/browser test -vet=off -run '^$$' -bench . -benchtime 1x

bench-micro: ## Run the Go benchmarks (memory per reveal, state-machine cost per record)
	$(GO) test -run '^$$' -bench . -benchmem $(PKG)
