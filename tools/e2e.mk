# End-to-end suites: `make e2e SUITE=NAME` runs the target e2e-NAME. ARGS goes to the suite's program.
# No file has the name of such a target, so they need no .PHONY.

##@ Faults and load

CHAOS_PACKAGES := softhsm2 iproute2 nftables redis-server

.PHONY: chaos-tools
chaos-tools: build
	@tools/install-deps.sh $(CHAOS_PACKAGES)
	$(GO) build -o $(TOOLS)/chaos ./chaos/run
	$(GO) run ./chaos/probed -o $(TOOLS)/hizod-probed

e2e-chaos: chaos-tools ## Inject random faults into real clusters for ten minutes; ARGS='-seed 7 -seeds 1 -keep'
	$(TOOLS)/chaos -hizod bin/hizod -probed $(TOOLS)/hizod-probed -dir build/chaos -for 10m $(ARGS)

e2e-chaos-smoke: chaos-tools ## The same for two seeds
	$(TOOLS)/chaos -hizod bin/hizod -probed $(TOOLS)/hizod-probed -dir build/chaos-smoke -seed 1 -seeds 2 -duration 10s $(ARGS)

e2e-simulation: ## Run 10,000 seeds of both fault simulations in virtual time; ARGS='-sim.seed 5 -sim.seeds 1'
	GOGC=400 $(GO) test ./cluster -run 'Test(Sim|Exact)$$' -count=1 -timeout 60m -v -sim.seeds 10000 $(ARGS) | grep -v '^ *\(---\|===\) .*\(PASS\|RUN\|CONT\|PAUSE\|NAME\)'

e2e-seal-outage: ## Serve clients for an hour of virtual time while all seals hang or refuse
	$(GO) test ./chaos/outage -run LongOutage -count=1 -hour

e2e-planted-bugs: ## Check that the chaos tests find the bugs of chaos/BUGS.md
	@tools/install-deps.sh $(CHAOS_PACKAGES)
	$(GO) build -o $(TOOLS)/bugs ./chaos/bugs
	HIZO_TEST_INTEGRATION=1 $(TOOLS)/bugs -dir build/bugs $(ARGS)

e2e-isolation: ## Check that a test fails without each rule that keeps vaults apart, and run 10 seeds of the non-interference test
	$(GO) run ./chaos/bugs -dir build/bugs -only vault-rule-
	HIZO_TEST_INTEGRATION=1 $(GOTEST) ./api/isolation -run NonInterference -count=1 -seeds 10 $(ARGS)

e2e-config: ## Apply random configurations, and kill the client or the leader after each call
	$(GOTEST) ./cmd/hizo/internal/settings -run RandomConfigurations -count=1 -timeout 30m -seeds 10 -rounds 10 $(ARGS)
	$(GOTEST) ./cmd/hizo/internal/settings -run RandomConfigurations -count=1 -timeout 30m -kill-leader -rounds 3 $(ARGS)

e2e-dos: ## Check that clients are served during a denial-of-service attack
	@$(MAKE) bench-dos ARGS='-each=false -growth 0 -rounds 45 $(ARGS)'

e2e-burst: hizod bench-tool ## Start 1,000 jobs at once, and fail if a job fails or the leader changes; ARGS='-jobs 10000'
	$(TOOLS)/bench starts -only burst -jobs 1000 $(ARGS)

e2e-slow: build bench-tool ## Run the quick start with nodes on 5% of a CPU, and over a link of 256 kbit/s
	@tools/install-deps.sh $(CHAOS_PACKAGES) python3
	$(TOOLS)/bench slow $(ARGS)

e2e-full-disks: ## Fill the disks of three nodes, and free them as an administrator
	$(GO) test -vet=off ./cmd/hizod -run '^TestAdministratorFreesFullDisks$$' -full-disks -count=1 -v

e2e-upgrade: ## Upgrade three nodes to a build with a higher feature level, while clients write
	HIZO_TEST_INTEGRATION=1 $(GOTEST) ./chaos -run '^TestRollingUpgrade$$' -upgrade -count=1

e2e-soak: hizod bench-tool ## Run a steady load for an hour, and fail if a node keeps growing; ARGS='-for 24h'
	@tools/install-deps.sh $(CHAOS_PACKAGES)
	$(TOOLS)/bench soak $(ARGS)

e2e-agent-load: ## Run 10,000 processes against one agent, and 1,000 agents (needs 20,000 file descriptors)
	$(GO) test ./cmd/hizo/internal/agent -v -timeout 30m -run 'TestOnDemand/(many|fleet)' -processes 10000 -hosts 1000

# The race detector slows tests down several times, so this suite runs only the tests that are about
# concurrency. `make test ARGS=-race` runs the others.
RACE_TESTS := TestSim$$|TestConcurrentRecords|TestGroupCommit|TestProposalOutcomes|TestHolding|TestShutdownCompletesProposals|TestKillLeader|TestTransferUnderLoad|TestForwardedRecords|TestColdRestart$$|TestReadersDuringSwap|TestUnderRaft
e2e-race: ## Run the concurrency tests with the race detector
	$(GOTEST) -race ./cluster/lease ./transport/limit ./cluster/logstore ./transport ./api/client/... ./api/auth ./crypto/... $(ARGS)
	$(GOTEST) -race ./cluster ./cluster/internal/replica ./fsm -run '$(RACE_TESTS)' $(ARGS)

##@ Servers and devices

e2e-topologies: $(TOOLS)/versitygw ## Rotate against all combinations of replicas, poolers, failovers and limits
	@tools/install-deps.sh --require postgresql pgbouncer slapd rabbitmq-server etcd-server jupyterhub mariadb-server redis-server
	HIZO_TEST_INTEGRATION=1 $(GO) test ./cluster/rotate -run '^TestTopology' -topologies -count=1 -timeout 30m -v | tee build/topologies.txt | grep -v '^=== \|topology tried'
	@tried=$$(grep -c 'topology tried' build/topologies.txt); echo "$$tried combinations"; [ "$$tried" -ge 60 ]

# As root, this suite runs the servers as other users, who must be able to read HIZO_TEST_CONDA (default: build/tools).
e2e-servers: ## Run the rotation and lease tests on Debian's PostgreSQL, and on PostgreSQL 18, Valkey and SeaweedFS
	@tools/install-deps.sh --require postgresql pgbouncer
	set -e; export HIZO_TEST_INTEGRATION=1; newest=$$(tools/conda.sh postgresql=18.6); \
	for bin in /usr/lib/postgresql/*/bin $$newest; do \
	  export HIZO_TEST_INITDB=$$bin/initdb; echo "with $$bin"; \
	  $(GOTEST) -count=1 ./cluster/target/postgres ./api ./cmd/hizod -run '^Test(Postgres|Lease)|KilledDuringRotation'; \
	  $(GOTEST) -count=1 ./cluster/rotate -run 'PostgreSQL|PgBouncer|EveryGap|RestoredInTheMiddle' -topologies; \
	  $(GOTEST) -count=1 ./cmd/hizo -run 'TestGuides/(dynamic-credentials|rotate-database)|TestClusterScripts/leases'; \
	done; \
	valkey=$$(tools/conda.sh valkey-server=9.1.0); seaweedfs=$$(tools/conda.sh seaweedfs=4.18); \
	HIZO_TEST_REDIS=$$valkey/valkey-server $(GOTEST) -count=1 ./cluster/target/redis; \
	HIZO_TEST_SEAWEEDFS=$$seaweedfs/weed $(GOTEST) -count=1 ./cluster/target/s3 -run SeaweedFS

e2e-mysql: ## Run rotations and leases against MySQL 8.4 and 9 from conda-forge
	for version in 8.4.2 9.6.0; do \
	  bin=$$(tools/conda.sh mysql-server=$$version) && HIZO_TEST_MYSQL=$$bin HIZO_TEST_INTEGRATION=1 \
	    $(GO) test -vet=off ./cluster/rotate -run '^TestMySQL' -count=1 -timeout 30m $(ARGS) || exit; \
	done

$(TOOLS)/%/installed.txt: tools/services/%.txt
	@tools/install-deps.sh --require python3 python3-pip python3-venv
	python3 -m venv --clear --without-pip $(@D)
	python3 -m pip --python $(@D) install --no-deps --quiet --disable-pip-version-check --no-compile -r $<
	cp $< $@

e2e-ml-services: $(TOOLS)/mlflow/installed.txt $(TOOLS)/airflow/installed.txt ## Rotate passwords at MLflow and Airflow
	HIZO_TEST_MLFLOW=$(abspath $(TOOLS))/mlflow/bin HIZO_TEST_AIRFLOW=$(abspath $(TOOLS))/airflow/bin HIZO_TEST_INTEGRATION=1 \
	  $(GO) test -vet=off ./cluster/rotate -run '^Test(MLflow|Airflow)$$' -count=1 -timeout 30m $(ARGS)

e2e-sinks: ## Send the audit log to rsyslog and to the receivers of the OpenTelemetry Collector
	@tools/install-deps.sh --require rsyslog rsyslog-relp rsyslog-openssl
	$(GO) -C tools/collector build -o $(abspath $(TOOLS))/collector .
	HIZO_TEST_INTEGRATION=1 $(GO) test -vet=off ./cluster/sink -run '^Test(Conformance|ReceiversCatchUp)$$' -count=1 -v -collector $(abspath $(TOOLS))/collector

# This suite is a program of its own, because `go test` would kill it at its timeout, before it has removed its keys.
.PHONY: token-suite
token-suite:
	@$(GO) test -c -vet=off -o $(TOOLS)/token.test ./crypto/seal/sealtest

e2e-token: token-suite ## Test your HSM or TPM: MODULE=… LABEL=… PIN_FILE=…, or TPM=/dev/tpmrm0
	@[ -n '$(MODULE)$(TPM)' ] || { echo 'usage: make e2e SUITE=token MODULE=LIBRARY LABEL=TOKEN PIN_FILE=FILE, or TPM=DEVICE'; exit 2; }
	@exec $(TOOLS)/token.test -dir build/tokens -module '$(MODULE)' -label '$(LABEL)' -pin-file '$(PIN_FILE)' -tpm '$(TPM)'

e2e-tokens: build token-suite ## Test all PKCS#11 modules that Debian packages (root); ARGS='nss remote'
	@tools/install-deps.sh --require iproute2 opensc softhsm2 swtpm tpm2-tools p11-kit libnss3-tools opencryptoki \
	  libtpm2-pkcs11-1 libtpm2-pkcs11-tools tpm2-abrmd libtss2-tcti-tabrmd0 dbus-daemon
	@tools/tokens/run.sh $(ARGS)

e2e-kms: $(TOOLS)/ministack/installed.txt ## Test the KMS seals and backups by role, on ministack and a fake of Google Cloud KMS
	HIZO_TEST_MINISTACK=$(abspath $(TOOLS))/ministack/bin/ministack \
	  $(GOTEST) ./cluster/cloud/... ./chaos/outage ./cmd/hizod -run 'KMS|Role' -count=1 -v $(ARGS)

KEYCLOAK := 26.7.3
$(TOOLS)/keycloak-$(KEYCLOAK):
	@tools/install-deps.sh --require maven
	mvn -q -B dependency:copy -Dartifact=org.keycloak:keycloak-quarkus-dist:$(KEYCLOAK):tar.gz -DoutputDirectory=$(TOOLS)
	tar -C $(TOOLS) -xzf $(TOOLS)/keycloak-quarkus-dist-$(KEYCLOAK).tar.gz

e2e-sso: $(TOOLS)/keycloak-$(KEYCLOAK) ## Log in through Keycloak, in the browser flow and the device flow
	HIZO_TEST_KEYCLOAK=$(abspath $<) $(GO) test -vet=off ./api/web -run '^TestKeycloak' -count=1 -v $(ARGS)

##@ Clients

e2e-vault-clients: build ## Run stock Vault clients against three nodes, and kill the leader; ARGS=hvac
	GO='$(GO)' tools/clients/run.sh $(ARGS)

e2e-dotenv: ## Compare .env files with python-dotenv, Docker Compose and bash, and try other tools' encrypted files; ARGS=-update
	@tools/install-deps.sh --require python3 python3-pip npm git git-crypt gnupg openssl
	GO='$(GO)' tools/dotenv.sh $(ARGS)

SCAN := ./cmd/hizo/internal/scan
e2e-scan-formats: $(TOOLS)/scan-formats/installed.txt ## Scan large files written by pyarrow, polars, DuckDB, h5py, zarr and others; ARGS=-update rewrites the small ones
	rm -rf build/scan-formats
	$(TOOLS)/scan-formats/bin/python $(SCAN)/testdata/generate.py build/scan-formats
	$(if $(filter -update,$(ARGS)),rm -r $(SCAN)/testdata/formats && $(TOOLS)/scan-formats/bin/python $(SCAN)/testdata/generate.py --small $(SCAN)/testdata/formats)
	$(GO) test -vet=off $(SCAN) -run 'RealLibraries|TruncatedFiles' -count=1 -formats $(abspath build/scan-formats) $(filter-out -update,$(ARGS))

e2e-python: build $(TOOLS)/versitygw ## Lint and test the Python package with the newest libraries
	api/python/test.sh -e lint,newest

e2e-python-all: build $(TOOLS)/versitygw ## The same with every Python found, and the oldest libraries too (several GB)
	api/python/test.sh

e2e-ml-tools: build ## Run docs/guides/ml-tools.md with Ray, Prefect, MLflow and the other real tools; ARGS='-k ray'
	api/python/test.sh -e ml-tools -- $(ARGS)

e2e-python-rotation: build ## Train for ten minutes while passwords rotate and leaders die; ARGS='--seconds 60 --kills 1'
	api/python/test.sh -e proof -- $(or $(ARGS),--seconds 600 --kills 2)

e2e-connect: build ## Test the credential proxy with stock clients and a hostile job (root); ARGS='--rotations 60'
	@tools/install-deps.sh --require git
	$(GO) test -vet=off ./api/proxy -run '^TestHTTPIsTransparent$$' -count=1 -http-cases 2000
	api/python/test.sh -e connect -- -m pytest -q $(ARGS)

e2e-web: build ## Test the web UI in Chromium; ARGS=-full=false runs the short tests, ARGS=-pictures writes docs/web
	@tools/install-deps.sh --require chromium npm redis-server
	HIZO_BIN=$(abspath bin) $(GO) -C tools/browser test -vet=off -count=1 -timeout 40m $(or $(ARGS),-full)

e2e-guides: ## Run the commands of all guides, also with Jupyter and podman (root)
	@tools/install-deps.sh --require postgresql jupyter-client python3-ipykernel podman runc busybox
	HIZO_TEST_INTEGRATION=1 $(GO) test ./cmd/hizo -run '^TestGuides$$' -all-guides -count=1

e2e-pasted: ## Paste a canary into every CLI argument, API field and web form, and search everything that is written
	$(GOTEST) ./cmd/hizo ./api/isolation ./api/web -run '^TestPastedValuesAreNotStored$$' -pasted -count=1

e2e-slurm: ## Run docs/guides/slurm.md on Slurm with two nodes (root)
	@tools/install-deps.sh --require slurm-wlm munge postgresql
	$(GO) test -vet=off ./cmd/hizo -run '^TestSlurm$$' -slurm -count=1 -v

e2e-windows: hizod ## Test the Windows client under Wine
	@tools/install-deps.sh --require wine wine64 binutils-mingw-w64-x86-64
	GO='$(GO)' cmd/hizo/windowstest/wine.sh $(ARGS)

e2e-cross-build: ## Check that the client builds for macOS and Windows
	CGO_ENABLED=0 GOOS=darwin GOARCH=arm64 $(GO) build -ldflags '$(LDFLAGS)' -o build/darwin/ ./cmd/hizo
	CGO_ENABLED=0 GOOS=windows GOARCH=amd64 $(GO) build -ldflags '$(LDFLAGS)' -o build/windows/ ./cmd/hizo

##@ Deployment

e2e-deb: deb ## Install, start, upgrade and purge the Debian packages (root)
	@tools/install-deps.sh --require systemd dbus iproute2 softhsm2
	deploy/debian/test.sh

e2e-systemd: deb ## Run docs/operate/deploy.md on five simulated machines (root)
	@tools/install-deps.sh --require systemd iproute2 softhsm2
	deploy/systemd/five.sh

e2e-tpm: deb ## Run docs/operate/tpm.md on a simulated machine with a software TPM (root)
	@tools/install-deps.sh --require systemd dbus iproute2 swtpm tpm-udev openssl python3-minimal
	deploy/systemd/tpm.sh

e2e-runbooks: deb ## Run the upgrade and disaster recovery runbooks on five simulated machines (root)
	@tools/install-deps.sh --require systemd dbus iproute2 softhsm2 python3
	deploy/debian/next.sh
	deploy/systemd/five.sh docs/operate/upgrade.md docs/operate/disaster-recovery.md

e2e-compose: build ## Run deploy/compose with podman (root)
	@tools/install-deps.sh --require softhsm2 debootstrap podman runc podman-compose netavark aardvark-dns iptables
	HIZO_TEST_COMPOSE=1 $(GO) test -vet=off ./deploy/compose -count=1 -timeout 10m -v

e2e-kubernetes: build ## Install the Helm chart in a real API server, and run its pods and labeled pods without a kubelet
	@tools/install-deps.sh --require softhsm2 etcd-server bubblewrap openssl curl
	server=$$(tools/conda.sh kubernetes-server=1.34.3); client=$$(tools/conda.sh kubernetes-client=1.34.3); \
	helm=$$(tools/conda.sh kubernetes-helm=4.2.0); \
	PATH=$(abspath bin):$$server:$$client:$$helm:$$PATH $(GO) test -vet=off ./deploy/helm -kubernetes -count=1 -timeout 20m -v $(ARGS)

e2e-dist: dist ## Check that the release is reproducible, install it, and run the quick start
	@tools/install-deps.sh --require mandoc python3 python3-venv softhsm2
	deploy/release/test.sh
