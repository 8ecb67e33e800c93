# Everything is built into bin/ and build/, which git ignores. `make help` lists the targets.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

GO       ?= go
PKG      ?= ./...
FUZZTIME ?= 10s
LDFLAGS  := -s -w
TOOLS    := build/tools

# Flags for every Go command, also in scripts. Go recompiles all packages when they differ.
#   netgo         Go resolves host names, so that hizo (no cgo) and hizod share compiled packages
#   pebblegozstd  leaves out the C zstd library; the database does not compress
#   grpcnotrace   leaves out gRPC's own tracing
TAGS := netgo,pebblegozstd,grpcnotrace
export GOFLAGS := $(strip -trimpath -tags=$(TAGS) $(filter-out -trimpath -tags=%,$(GOFLAGS)))

# These tools need other modules than Hizo does, so they are pinned here and are in no go.mod.
GOLANGCI_LINT := 2.12.2
GOVULNCHECK   := golang.org/x/vuln/cmd/govulncheck@v1.11.0
CYCLONEDX     := github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v1.10.0
HATCHLING     := hatchling==1.33.0

# $(call list,FILE,PREFIX,USAGE) prints the targets of FILE that have a "## description".
list = awk 'BEGIN {FS = ":.*\#\# "} /^\#\#@/ {printf "\n%s\n", substr($$0, 5)} \
  /^$(2)[a-z0-9-]+:.*\#\# / {sub(/^$(2)/, ""); printf "  $(3)%-17s %s\n", $$1, $$2}' $(1)

.PHONY: help
help:
	@$(call list,Makefile,,make )

##@ Try it

.PHONY: demo
demo: ## Run three nodes, a training job, a rotation and a leader failure; HSM=tpm
	@deploy/demo/demo.sh short $(HSM)

.PHONY: demo-full
demo-full: ## Run the long demo: policies, PgBouncer, the credential proxy, Python
	@deploy/demo/demo.sh full $(HSM)

##@ Test

# Go's own linker needs a third less time than gcc's for a test binary that uses cgo.
TEST_LINK := $(if $(filter Linux,$(shell uname)),-ldflags=-linkmode=internal)

TEST_GC = GOGC=200

# Most tests wait for processes and elections, so more of them run at once than there are CPUs.
# `make lint` runs vet.
GOTEST = $(TEST_GC) $(GO) test -vet=off $(TEST_LINK) -p $$(($$(getconf _NPROCESSORS_ONLN) + 1)) -parallel 3 -timeout 20m

# $(call test_tools,FLAGS) tests the module tools/ if WITH_TOOLS is set, as it is with the default PKG.
# -count=1, because the test cache does not track files outside a module.
WITH_TOOLS ?= $(filter ./...,$(PKG))
test_tools = $(if $(WITH_TOOLS),cd tools && $(GOTEST) $(1) -count=1 ./...)

# The nodes of a test cluster sync many small files, which costs far less in memory. The integration
# tier keeps them on disk.
MEMORY_DIR = $(shell [ -w /dev/shm ] && ! grep -q ' /dev/shm .*noexec' /proc/mounts && \
  [ "$$(df --output=avail -BG /dev/shm | tr -dc 0-9)" -ge 3 ] && echo /dev/shm)

# Each process gets one thread, because Go's idle threads spin and collect garbage while other
# packages wait for a CPU. The integration tier runs the same tests with all threads. The linker
# takes a third of the CPU time, and needs less if it rarely collects garbage.
.PHONY: test
test: TEST_GC = GOGC=800 GOMEMLIMIT=1GiB
test: ## Test all packages, with real SoftHSM2 and PostgreSQL; PKG=./fsm/... ARGS=-race
	@tools/install-deps.sh gcc softhsm2 postgresql python3 openssl curl jq openssh-client
	TMPDIR=$(or $(TMPDIR),$(MEMORY_DIR),/tmp) GOMAXPROCS=1 $(GOTEST) -skip '_Slow$$' $(PKG) $(ARGS)
	$(call test_tools,-skip '_Slow$$')

.PHONY: test-integration
test-integration: $(TOOLS)/versitygw ## Add the slow tests, and MariaDB, Redis, RabbitMQ, LDAP, S3, rsyslog and a TPM
	@tools/install-deps.sh --require gcc softhsm2 postgresql python3 openssl curl jq busybox swtpm swtpm-tools \
	  openssh-client python3-boto3 faketime pgbouncer mariadb-server redis-server slapd prometheus rabbitmq-server \
	  etcd-server rsyslog rsyslog-relp rsyslog-openssl systemd
	HIZO_TEST_INTEGRATION=1 $(GOTEST) $(PKG) $(ARGS)
	$(call test_tools)

.PHONY: e2e
e2e: ## Run an end-to-end suite: SUITE=chaos. Without SUITE, list the suites
	@$(if $(SUITE),$(MAKE) e2e-$(SUITE),$(call list,tools/e2e.mk,e2e-,make e2e SUITE=))

.PHONY: bench
bench: ## Run a benchmark: SCENARIO=throughput. Without SCENARIO, list the scenarios
	@$(if $(SCENARIO),$(MAKE) bench-$(SCENARIO),$(call list,tools/bench.mk,bench-,make bench SCENARIO=))

.PHONY: fuzz
fuzz: ## Run each fuzz target; FUZZTIME=1m
	@GO='$(GO)' tools/fuzz.sh $(FUZZTIME)

.PHONY: lint
lint: $(TOOLS)/golangci-lint-$(GOLANGCI_LINT)/bin/golangci-lint tools ## Run golangci-lint, and check import rules and generated code
	$(TOOLS)/importrule .
	@tools/install-deps.sh --require protobuf-compiler
	tools/generate.sh --check $(TOOLS)
	for module in . tools tools/browser; do (cd $$module && $(abspath $<) run); done

.PHONY: vulncheck
vulncheck: ## Look for known vulnerabilities in Go and in the dependencies
	@if ! curl -fsS -m 10 -o /dev/null https://vuln.go.dev/index/db.json; then \
	  echo "NOT CHECKED: the vulnerability database, https://vuln.go.dev, is unreachable"; exit 0; fi; \
	$(GO) run $(GOVULNCHECK) ./cmd/...

##@ Build

.PHONY: build
build: hizo hizod ## Build bin/hizo and bin/hizod. `make hizo` builds only the client, without cgo

.PHONY: generate
generate: tools ## Regenerate the Go code and the OpenAPI description from the .proto files
	@tools/install-deps.sh --require protobuf-compiler
	tools/generate.sh $(TOOLS)

.PHONY: docs
docs: $(TOOLS)/zensical/bin/zensical ## Build the documentation site into build/site
	$< build --strict --clean
	@! grep -rE '<(script|img|iframe)[^>]* src="(https?:)?//|<link[^>]* href="(https?:)?//' build/site --include='*.html' || \
	  { echo 'the site loads assets from another host'; exit 1; }

.PHONY: deb
deb: build ## Build the Debian packages into build/deb
	@GO='$(GO)' deploy/debian/build.sh

.PHONY: image
image: build ## Build the container image localhost/hizo:local; BASE=IMAGE ENGINE=docker
	BASE='$(BASE)' deploy/compose/build

.PHONY: client-image
client-image: hizo ## Build the image localhost/hizo-client:local, which has only the client; ENGINE=docker
	$(or $(ENGINE),$$(command -v podman || echo docker)) build --tag $(or $(IMAGE),localhost/hizo-client:local) \
	  --file deploy/compose/Containerfile.client bin

.PHONY: dist
dist: ## Build the archives, wheel, image contexts and chart into build/dist; CLIENTS=darwin/arm64 SERVERS=linux/amd64
	GO='$(GO)' GOFLAGS='-trimpath -tags=$(TAGS)' CYCLONEDX=$(CYCLONEDX) HATCHLING=$(HATCHLING) deploy/release/build.sh

# Steps of the targets above, and maintenance tasks (CONTRIBUTING.md).

.PHONY: clean
clean:
	rm -rf bin build

.PHONY: hizo
hizo:
	CGO_ENABLED=0 $(GO) build $(BUILDFLAGS) -ldflags '$(LDFLAGS)' -o bin/hizo ./cmd/hizo

.PHONY: hizod
hizod:
	@tools/install-deps.sh gcc
	CGO_ENABLED=1 $(GO) build $(BUILDFLAGS) -ldflags '$(LDFLAGS)' -o bin/hizod ./cmd/hizod

.PHONY: tools
tools:
	@$(GO) -C tools build -o ../$(TOOLS)/ tool ./importrule ./protoc-gen-repeatable ./protoc-gen-openapi

# Compiling golangci-lint takes minutes, so conda-forge's build is used where micromamba is installed.
$(TOOLS)/golangci-lint-$(GOLANGCI_LINT)/bin/golangci-lint:
	HIZO_TEST_CONDA= tools/conda.sh golangci-lint=$(GOLANGCI_LINT) || \
	  GOBIN=$(abspath $(@D)) $(GO) install github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v$(GOLANGCI_LINT)

$(TOOLS)/versitygw: tools/s3/go.mod
	$(GO) -C tools/s3 build -o ../../$@ github.com/versity/versitygw/cmd/versitygw

$(TOOLS)/zensical/bin/zensical: tools/docs/requirements.txt
	@tools/install-deps.sh --require python3-venv
	python3 -m venv --clear $(TOOLS)/zensical && $(TOOLS)/zensical/bin/pip install --quiet --requirement $<

.PHONY: pictures
pictures:
	python3 tools/docs/pictures.py

.PHONY: sbom
sbom: build
	@mkdir -p build/sbom
	for program in hizo hizod; do $(GO) run $(CYCLONEDX) bin -json -std -output build/sbom/$$program.cdx.json bin/$$program; done

.PHONY: recording
recording: build
	deploy/demo/record.sh docs/img/demo.svg

.PHONY: sentences
sentences:
	@$(GO) -C tools run ./sentences -root .. -seed $(or $(SEED),1)

.PHONY: goflags
goflags:
	@echo '$(GOFLAGS)'

include tools/e2e.mk tools/bench.mk
