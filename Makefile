SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DELETE_ON_ERROR:
# Checks come before the builds that they guard, and each build uses all cores by itself.
.NOTPARALLEL:

# CI discards the clone, so the build artifacts are kept outside it.
ifeq ($(CI),true)
export CARGO_TARGET_DIR ?= $(or $(STELE_TARGET),$(HOME)/.cache/stele/target)
endif
target := $(or $(CARGO_TARGET_DIR),$(CURDIR)/target)
# The suites read STELE_SEED themselves, but proptest has its own variable.
ifdef STELE_SEED
export PROPTEST_RNG_SEED ?= $(STELE_SEED)
endif
# Real etcd and its tools.
reference := $(target)/reference
# Early patches of etcd, such as those of kubeadm and of public Compose files, and two corrected ones.
older_etcd := 3.5.0 3.5.9 3.5.21 3.5 3.6.5 3.6 3.7.0
clients := etcdctl grpcurl tours pages cluster status containers go go35 streams python targets etcd3gw patroni \
    browser javascript protoloader generated examples explore \
    secure-etcdctl secure-go secure-python secure-etcd3gw secure-patroni secure-browser
# Each of these takes minutes to build or to run.
long_clients := console alerts rust java secure-java erlang coredns
# Stops a suite of clients that hangs.
client_seconds := 900

# Cargo, with the RocksDB that `make prerequisites` has built.
cargo := scripts/cargo.sh
cargo_flags := --profile quick --locked
# Lets the crash tests stop the process at named points.
test_features := --features failpoints
# Optimising stele and its tests costs more build time than it saves in a test run. Dependencies are
# always optimised. Use OPT_LEVEL=2 for long runs.
OPT_LEVEL ?= 0
# Tests check stele's `debug_assert!`s and integer overflows. The server that users run checks neither.
test_profile := --config profile.quick.package.stele.opt-level=$(OPT_LEVEL) \
    --config profile.quick.package.stele.debug-assertions=true \
    --config profile.quick.package.stele.overflow-checks=true
# Tests and lints recompile only what an edit has changed. CI has no earlier build of its clone.
incremental := $(if $(filter true,$(CI)),,--config profile.quick.package.stele.incremental=true)
# Many tests wait for timers and disks, so two run per core.
cargo_test = RUST_TEST_THREADS=$${RUST_TEST_THREADS:-$$((2 * $$(getconf _NPROCESSORS_ONLN)))} \
    $(cargo) test $(cargo_flags) $(test_features) $(test_profile) $(incremental)
# A test program that fails must not hide the later ones. Cargo refuses this flag if it is given twice.
keep_going := $(if $(findstring --no-fail-fast,$(OPTIONS)),,--no-fail-fast)
# PROGRAM_MINUTES stops a test program that hangs. It has no default, because long runs use `make test` too.
program_limit := $(if $(PROGRAM_MINUTES),--config 'target."cfg(unix)".runner="timeout --foreground --kill-after=30 $(PROGRAM_MINUTES)m"')
# For `stele --version`: the last commit of the product. With HEAD, each change of a page or a test would cause a new build.
product_paths := Cargo.toml Cargo.lock build.rs proto src ':(exclude,glob)src/**/tests.rs' ':(exclude,glob)src/**/tests/**'
git_sha := STELE_GIT_SHA=$${STELE_GIT_SHA:-$$(git log -1 --format=%h -- $(product_paths) 2>/dev/null)}
server := $(target)/release/stele
ARCHITECTURES ?= amd64 arm64
portable := $(target)/portable
# The server of `make run`. It is a copy, because each build of a test replaces quick/stele with an
# unoptimised one.
quick_server := $(target)/bin/stele
# With TEST_BUILD=1, `make run` and `make diff` use that unoptimised one, which is ready soon after an edit.
$(if $(filter-out 0 1,$(TEST_BUILD)),$(error TEST_BUILD is $(TEST_BUILD), but must be 1 or 0))
tried_build := $(if $(filter 1,$(TEST_BUILD)),test-server,quick-server)
tried_server := $(if $(filter 1,$(TEST_BUILD)),$(target)/quick/stele,$(quick_server))
# These variables point a test to the release build of stele and to real etcd.
real_servers := STELE_BINARY=$${STELE_BINARY:-$(server)} STELE_REFERENCE_ETCD=$(reference)/etcd
# Like the second of them, but the caller may choose another release.
chosen_etcd := STELE_REFERENCE_ETCD=$${STELE_REFERENCE_ETCD:-$(reference)/etcd}
# Lets a test mount file systems that no other process sees.
own_mounts := unshare --mount $$([[ $$EUID == 0 ]] || echo --map-root-user) env
# The release build as a prerequisite, unless the caller has chosen a binary.
chosen_server := $(if $(STELE_BINARY),prerequisites,server)
failover_go := "$$(scripts/install-go.sh)/go" -C tests/clients/go/failover
failover_client := $(abspath $(target))/clients/failover
conditions := STELE_FAILOVER_CLIENT='$(failover_client)' $(real_servers) $(own_mounts) \
    $(cargo_test) --test robustness -- --ignored --nocapture --test-threads 1
repair := $(real_servers) $(own_mounts) $(cargo_test) --test robustness -- --ignored --nocapture --test-threads 3
scale := STELE_SCALE_CASES='$(OPTIONS)' STELE_BINARY=$${STELE_BINARY:-$(server)} $(chosen_etcd) \
    $(cargo_test) --test scale -- --ignored --nocapture
load := $(real_servers) $(cargo) bench $(cargo_flags) $(test_features) --bench load
benches_go := "$$(scripts/install-go.sh)/go" -C benches
# $(call benchmark,PROGRAM,RESULTS) runs a program of `benchmarks`, with that folder for its results.
benchmark = STELE_BINARY=$${STELE_BINARY:-$(server)} $(chosen_etcd) $(3) \
    '$(target)/bench/bin/$(1)' --data '$(target)/bench' --out '$(target)/bench/$(2)'
# As a third argument of `benchmark`, this lets the program delay packets.
own_network := unshare --net $$([[ $$EUID == 0 ]] || echo --map-root-user)
# k8s.io/apiserver v0.38.0 needs this Go.
kubernetes_go := GOTOOLCHAIN=go1.27.3
# A binary needs libraries as new as those of the machine that built it. A release's binary is
# portable, so its images keep the script's default.
wrap_image := RUNTIME_IMAGE=$${RUNTIME_IMAGE:-debian:unstable-slim} scripts/wrap-image.sh

everyday := run test lint fmt diff sim compat bench-quick server install

.PHONY: help
help: ## list the targets
	@list() { sed -n "s/^\($$1\):.*## /  \1\t/p" Makefile | expand -t 20; }; \
	echo 'Every day:'; for name in $(everyday); do list $$name; done; \
	printf '\nOne suite, long runs and releases:\n'; \
	list '[a-z0-9-]*' | grep -vE $(patsubst %,-e '^  % ',$(everyday) help)

.PHONY: run
run: $(tried_build) ## build, then serve on 127.0.0.1:2379 with the data in ./default.etcd; OPTIONS for flags; TEST_BUILD=1 after an edit
	'$(tried_server)' $(OPTIONS)

.PHONY: quick-server
quick-server: prerequisites
	$(git_sha) $(cargo) build $(cargo_flags) --bin stele
	install -D --compare '$(target)/quick/stele' '$(quick_server)'

.PHONY: test-server
test-server: prerequisites
	$(cargo) build $(cargo_flags) $(test_features) $(test_profile) $(incremental) --bin stele

.PHONY: server
server: checked_profile := release
server: prerequisites ## build the optimised server for this machine: release/stele in the target directory
	$(git_sha) $(cargo) build --release --locked --bin stele

# Builds the server only if it is missing, so `sudo make install` needs no Rust after `make server`.
.PHONY: install
install: ## install the server below DESTDIR and PREFIX (/usr/local)
	@[[ -x '$(server)' ]] || $(MAKE) server
	scripts/install.sh '$(server)'

# The architectures are built in turn, because each build may need all of the memory.
.PHONY: portable
portable: ## the packages' servers, which need only an old glibc: portable/ARCHITECTURE/stele in the target directory
	@scripts/check-build.sh release
	@scripts/install-build.sh
	@scripts/install-toolchain.sh
	for architecture in $(ARCHITECTURES); do $(git_sha) scripts/build-portable.sh '$(portable)' $$architecture; done

# The release check tests a copy, which later builds leave alone.
.PHONY: portable-server
portable-server:
	architecture=$$(dpkg --print-architecture); \
	$(MAKE) portable ARCHITECTURES=$$architecture; \
	install -D --compare '$(portable)'/$$architecture/stele '$(target)/release-check/stele'

.PHONY: dist
dist: $(if $(STELE_BINARY),,portable) ## tar archives, .debs, SBOMs and checksums, in dist/ of the target directory; ARCHITECTURES=amd64 for one
	rm -rf '$(target)/dist'
	for binary in $(if $(STELE_BINARY),"$$STELE_BINARY",$(ARCHITECTURES:%='$(portable)/%/stele')); do \
	    scripts/dist.sh "$$binary" '$(target)/dist'; \
	done

.PHONY: dist-test
dist-test: dist ## check the output of `make dist` and `make install`
	tests/package/files.sh '$(target)/dist'
	tests/package/build.sh
	$(if $(STELE_BINARY),@echo 'NOT RUN for STELE_BINARY: tests/package/portable.sh',tests/package/portable.sh '$(target)/dist')

# The skipped tests and further rounds of transfers need failpoints, which no release has.
.PHONY: portable-test
portable-test: prerequisites portable etcd ## scripts, crashes, tours and an exchange of data, on the oldest glibc and under qemu
	export PATH="$(reference):$$PATH" CARGO_TARGET_DIR='$(target)'; \
	for architecture in $(ARCHITECTURES); do \
	    export STELE_BINARY='$(portable)'/$$architecture/wrapped; \
	    scripts/wrap-portable.sh '$(portable)'/$$architecture/stele "$$STELE_BINARY"; \
	    $(cargo_test) --test it scripts_against_a_single_member; \
	    STELE_CRASH_TRANSFER_ROUNDS=1 $(cargo_test) --test robustness -- crash:: --skip between_log_and_reply --skip slow_disk --skip deletion::; \
	    STELE_SERVER=$$STELE_BINARY tests/clients/run.sh tours; \
	done; \
	tests/package/exchange.sh '$(portable)'/{$(firstword $(ARCHITECTURES)),$(lastword $(ARCHITECTURES))}/wrapped; \
	tests/package/exchange.sh '$(portable)'/{$(lastword $(ARCHITECTURES)),$(firstword $(ARCHITECTURES))}/wrapped

.PHONY: release-check
release-check: ## as root: all steps of .ci/steps.md, on the packages' binary, for hours; resumes; OPTIONS=--status, or some steps
	@scripts/release-check.sh '$(target)' $(OPTIONS)

.PHONY: release-rehearsal
release-rehearsal: ## as root: release the last commit to a registry on loopback and a folder; STELE_BINARY for a ready binary
	tests/package/rehearsal.sh '$(target)' $(OPTIONS)

# For scripts that read what another target has built.
.PHONY: target-directory
target-directory:
	@echo '$(abspath $(target))'

.PHONY: deb-test
deb-test: dist etcd ## as root: install, run and remove the .deb in a new Debian with systemd
	STELE_REFERENCE_ETCD=$(reference)/etcd tests/package/debian.sh '$(target)'/dist/*_$$(dpkg --print-architecture).deb

.PHONY: prerequisites
prerequisites: ## check the system, install missing compilers and build RocksDB, once
	@scripts/check-build.sh $(checked_profile)
	@scripts/install-build.sh
	@scripts/configure-cargo.sh
	@$(cargo) --version

.PHONY: test
# A run of all tests is often a clone's first build, which incremental compilation only slows down.
ifeq ($(OPTIONS),)
test: incremental :=
test: export STELE_CASES_PERCENT ?= 10
endif
test: prerequisites ## the Rust tests that need no root, network or etcd; OPTIONS='--lib mvcc' for some
	scripts/with-totals.sh env $(cargo_test) $(keep_going) $(program_limit) $(OPTIONS)

.PHONY: reference
reference: ## etcdctl and grpcurl, in reference/ of the target directory; installs Go if needed
	@scripts/build-reference.sh $(reference) etcdctl grpcurl

.PHONY: etcd
etcd: ## like `reference`, plus real etcd, etcdutl and etcd's load generator (tests, benchmarks)
	@scripts/build-reference.sh $(reference)

.PHONY: compat
compat: $(chosen_server) etcd h2spec wire differential mixed older-etcd clients ## the scripts against real etcd and a cluster, moves from and to etcd, real clients
	$(real_servers) $(cargo_test) --test it -- --ignored --test-threads 1 --skip scripts_against_a_cluster_of_etcd
	STELE_DIFF_MEMBERS=3 STELE_DIFF_REQUESTS=6000 STELE_DIFF_SEEDS=3 \
	    $(real_servers) $(cargo_test) --test differential -- --ignored --nocapture random_requests
	STELE_DIFF_GATEWAY=1 STELE_DIFF_REQUESTS=6000 STELE_DIFF_SEEDS=3 \
	    $(real_servers) $(cargo_test) --test differential -- --ignored --nocapture random_requests
	$(real_servers) $(cargo_test) --test snapshots --test process --test formats -- --ignored \
	    --skip upgrade:: --skip a_million_keys
	$(real_servers) $(cargo_test) --test robustness -- --ignored crash::

.PHONY: compat-long
compat-long: $(chosen_server) etcd ## the scripts against a cluster of real etcd, and an import of a million keys; needs 5 GB of disk
	$(real_servers) $(cargo_test) --test it --test formats -- --ignored --nocapture \
	    scripts_against_a_cluster_of_etcd a_million_keys

# `timeout` leaves the process group of make, so `setpriv` stops it when make is stopped.
.PHONY: clients
clients: $(chosen_server) etcd ## real clients in Go, Python and JavaScript, and the manual's pages; clients='go java' for some
	go=$$(scripts/install-compat.sh); \
	for client in $(clients); do \
	    echo "-- $$client"; begun=$$SECONDS; \
	    STELE_SERVER=$${STELE_SERVER:-$${STELE_BINARY:-$(server)}} \
	        CARGO_TARGET_DIR=$(target) PATH="$(reference):$$go:$$PATH" \
	        setpriv --pdeathsig TERM timeout --kill-after 30 $(client_seconds) tests/clients/run.sh $$client; \
	    echo "-- $$client: $$((SECONDS - begun)) s"; \
	done

.PHONY: clients-long
clients-long: clients := $(long_clients)
clients-long: client_seconds := 1800
clients-long: clients ## the console in a browser, the alerts, CoreDNS, and real clients in Rust, Java and Erlang

.PHONY: differential
differential: $(chosen_server) etcd ## the same random requests to stele and real etcd; STELE_DIFF_REQUESTS=1000000 for more
	$(real_servers) $(cargo_test) --test differential -- --ignored --nocapture $(OPTIONS)

.PHONY: wire
wire: $(chosen_server) etcd ## the frames, headers and chunks of stele and real etcd, for the same calls
	$(real_servers) $(cargo_test) --test wire -- --ignored $(OPTIONS)

.PHONY: mixed
mixed: $(chosen_server) etcd ## stele and real etcd in one cluster; tests/mixed/main.rs lists the settings for longer runs
	STELE_BINARY=$${STELE_BINARY:-$(server)} $(chosen_etcd) \
	    $(cargo_test) --test mixed -- --ignored --nocapture --skip old_patches:: $(OPTIONS)

.PHONY: older-etcd
older-etcd: $(chosen_server) etcd ## moves in place and random requests, beside old patches of etcd; older_etcd=3.5.21 for one
	scripts/fetch-etcd.sh $(reference) 3.5 3.6 $(older_etcd)
	for release in $(older_etcd); do \
	    echo "-- etcd $$release"; \
	    patched=$(reference)/etcd-$${release:0:3}; \
	    STELE_BINARY=$${STELE_BINARY:-$(server)} STELE_REFERENCE_ETCD=$(reference)/etcd-$$release \
	        STELE_PATCHED_ETCD=$${patched%-3.7} STELE_DIFF_REQUESTS=$${STELE_DIFF_REQUESTS:-8000} STELE_DIFF_SEEDS=4 \
	        $(cargo_test) --test mixed --test differential -- --ignored --nocapture in_place:: old_patches:: a_mixed_cluster; \
	done

.PHONY: crash
crash: $(chosen_server) ## kill the optimised server under load; STELE_CRASH_ROUNDS=500 for more
	$(real_servers) $(cargo_test) --test robustness nothing_acknowledged_is_lost

.PHONY: power-loss
power-loss: $(chosen_server) ## as root: cut the power under a real file system; STELE_POWER_ROUNDS=300 for more
	@scripts/install-mkfs.sh "$${STELE_POWER_FILE_SYSTEM:-ext4}"
	@scripts/install-fuse.sh
	$(real_servers) $(own_mounts) $(cargo_test) --test robustness -- --ignored --nocapture --test-threads 1 power::$(OPTIONS)

.PHONY: space
space: $(chosen_server) etcd ## small volumes, full disks and little memory; tests/space/main.rs lists the settings
	skip='--skip blocks_of_ext4 --skip file_systems::'; \
	if (: </dev/loop-control); then skip=; for kind in ext4 xfs btrfs; do scripts/install-mkfs.sh $$kind; done; \
	else echo "NOT RUN without root and a loop device: $$skip"; fi; \
	$(real_servers) $(own_mounts) $(cargo_test) --test space -- --ignored --nocapture $$skip $(OPTIONS)

.PHONY: scale
scale: $(chosen_server) ## every kind of request at its worst size, under a memory cap; OPTIONS='txns:: long_keys' for some
	$(scale) --skip neighbours::

.PHONY: scale-short
scale-short: $(chosen_server) ## a third of these cases, in about two minutes
	STELE_SCALE_SHORT=1 $(scale) --skip neighbours::

.PHONY: neighbours
neighbours: $(chosen_server) ## ordinary clients beside each difficult one, in about four minutes; OPTIONS='slow_watcher mass_' for some
	$(own_mounts) $(scale) neighbours::

.PHONY: hosts
hosts: $(chosen_server) etcd ## stele and etcd with many cores, huge pages and a container's limits, on Debian's kernel under qemu
	$(real_servers) tests/hosts/run.sh virtual '$(target)/hosts/kernel'

.PHONY: hosts-short
hosts-short: $(chosen_server) etcd ## as root or with sudo: the same job without qemu and cgroups, in under 30 seconds
	$(real_servers) tests/hosts/run.sh local

.PHONY: age
age: $(chosen_server) reference ## simulated years, and stores with thousands of small files; OPTIONS='year-idle heal' for some
	STELE_BINARY=$${STELE_BINARY:-$(server)} tests/age/run.sh '$(target)' $(OPTIONS)

.PHONY: archive
archive: $(chosen_server) ## the continuous backup with a real S3 server, Azurite and faults; tests/archive/main.rs lists the settings
	STELE_MINIO=$$(CARGO_TARGET_DIR=$(target) scripts/install-s3.sh) STELE_BINARY=$${STELE_BINARY:-$(server)} \
	    STELE_AZURITE=$$(CARGO_TARGET_DIR=$(target) scripts/install-azurite.sh) \
	    $(cargo_test) --test archive -- --ignored --nocapture --test-threads 1 --skip upgrade:: --skip disk:: $(OPTIONS)

.PHONY: archive-disk
archive-disk: prerequisites ## the continuous backup and the tools on small and unmounted volumes
	$(own_mounts) -u STELE_BINARY $(cargo_test) --test archive -- --ignored disk::$(OPTIONS)

.PHONY: archive-alerts
archive-alerts: $(chosen_server) etcd ## a real Prometheus watches broken and healthy archives, for nine minutes; OPTIONS=hole_heals for one
	export CARGO_TARGET_DIR=$(target); minio=$$(scripts/install-s3.sh); tools=$$(scripts/install-prometheus.sh); \
	STELE_MINIO=$$minio STELE_PROMETHEUS=$$tools/usr/bin/prometheus $(real_servers) \
	    python3 -B tests/clients/alerts/archive.py $(OPTIONS)

.PHONY: sim
sim: prerequisites ## both simulations; STELE_SIM_SEEDS=10000 for more, and CONSENSUS_SEEDS=1000 to limit the slow one
	$(cargo_test) --lib simulation::
	$(CONSENSUS_SEEDS:%=STELE_SIM_SEEDS=%) $(cargo_test) --test sim

.PHONY: sim-faults
sim-faults: prerequisites ## how many seeds both simulations need to find each planted fault
	$(cargo_test) --lib simulation::faults:: -- --nocapture
	$(cargo_test) --test sim -- --ignored --nocapture

.PHONY: fuzz
fuzz: prerequisites ## coverage-guided fuzzing of four parsers, for STELE_FUZZ_SECONDS (1800) each; OPTIONS='h2 json' for some
	CARGO_TARGET_DIR=$(target) scripts/fuzz.sh $(OPTIONS)

.PHONY: mutants
mutants: prerequisites ## plant small faults, and list those that no test finds; OPTIONS=src/state/lease/table.rs, or '--diff HEAD~1'
	python3 -B tests/mutants/main.py --target '$(target)' $(OPTIONS)

.PHONY: coverage
coverage: prerequisites ## list the lines that `make test` never runs; OPTIONS='--lib mvcc' for some tests
	tests/coverage/run.sh '$(target)' $(OPTIONS)

.PHONY: sanitizer
sanitizer: prerequisites ## the storage's tests and clusters under load, with AddressSanitizer; compiles RocksDB once more
	tests/sanitizer/run.sh '$(target)'

.PHONY: h2spec
h2spec: prerequisites ## the HTTP/2 server under the conformance suite h2spec
	@scripts/build-reference.sh $(reference) h2spec
	STELE_H2SPEC=$(reference)/h2spec $(cargo_test) --test h2 -- --ignored --nocapture

.PHONY: compat-page
compat-page: prerequisites ## write COMPAT.md: the differences from etcd
	STELE_WRITE_COMPAT=1 $(cargo_test) --test it the_page_on_compatibility

.PHONY: reference-pages
reference-pages: prerequisites ## write the references of options, commands and metrics in docs/reference
	STELE_WRITE_PAGES=1 $(cargo_test) --lib the_reference_pages

.PHONY: diff
diff: $(if $(STELE_SERVER),,$(tried_build)) etcd ## REQ='put a 1 ; get a': etcd's and stele's answers to one request, side by side; TEST_BUILD=1 after an edit
	@STELE_REFERENCE=$(reference) STELE_SERVER=$${STELE_SERVER:-'$(tried_server)'} scripts/diff.sh '$(REQ)'

.PHONY: etcd-tests
etcd-tests: prerequisites etcd ## etcd's own suites with stele in etcd's place, in 40 minutes; STELE_ETCD_TESTS='TestKV' for some
	@[[ -n "$${STELE_BINARY:-}" ]] || $(cargo) build $(cargo_flags) $(test_features) --bin stele
	@go=$$(scripts/install-go.sh); PATH="$$go:$$PATH" CARGO_TARGET_DIR=$(target) \
	    STELE_BINARY=$${STELE_BINARY:-$(target)/quick/stele} scripts/etcd-tests.sh $(reference)

.PHONY: etcd-robustness
etcd-robustness: etcd ## etcd's robustness suite on clusters of etcd and stele; STELE_ETCD_ROBUSTNESS_RUNS=100 for more
	@[[ -n "$${STELE_BINARY:-}" ]] || $(MAKE) server
	@go=$$(scripts/install-go.sh); PATH="$$go:$$PATH" CARGO_TARGET_DIR=$(target) \
	    scripts/etcd-robustness.sh $(reference)

.PHONY: kubernetes
kubernetes: etcd ## move etcd's members to stele and back under kube-apiserver; STELE_KUBERNETES_ROUNDS=20 for more
	@[[ -n "$${STELE_BINARY:-}" ]] || $(MAKE) server
	@CARGO_TARGET_DIR=$(target) tests/clients/kubernetes/main.sh $(reference)

.PHONY: kubernetes-storage
kubernetes-storage: ## Kubernetes' storage and cacher suites on stele; STELE_KUBERNETES_TESTS=TestWatch for some
	@[[ -n "$${STELE_BINARY:-}" ]] || $(MAKE) server
	@go=$$(scripts/install-go.sh); PATH="$$go:$$PATH" $(kubernetes_go) CARGO_TARGET_DIR=$(target) \
	    STELE_BINARY=$${STELE_BINARY:-$(server)} tests/clients/kubernetes/storage/main.sh

.PHONY: control-plane
control-plane: $(chosen_server) etcd ## a Kubernetes control plane on etcd and on stele under faults, 30 minutes each; OPTIONS=--help
	@CARGO_TARGET_DIR=$(target) tests/clients/kubernetes/control_plane/main.sh soak $(reference) $(STELE_SEED:%=--seed %) $(OPTIONS)

.PHONY: envtest
envtest: ## controller-runtime's envtest on stele, with conda-forge's kube-apiserver
	@[[ -n "$${STELE_BINARY:-}" ]] || $(MAKE) server
	@go=$$(scripts/install-go.sh); export PATH="$$go:$$PATH" ETCD_STELE_EXIT_WITH_PARENT=true; \
	TEST_ASSET_KUBE_APISERVER=$$(CARGO_TARGET_DIR=$(target) tests/clients/kubernetes/apiserver.sh); \
	export TEST_ASSET_KUBE_APISERVER TEST_ASSET_ETCD=$${STELE_BINARY:-$(server)}; \
	cd tests/clients/kubernetes/envtest; go vet .; go run .

.PHONY: robustness
robustness: prerequisites etcd ## clusters of real processes under faults; STELE_ROBUSTNESS_ROUNDS=100 for more
	$(chosen_etcd) $(cargo_test) --test robustness -- --ignored --nocapture --test-threads 1 \
	    --skip crash:: --skip conditions:: --skip failover:: --skip power:: --skip repair::
	STELE_ROBUSTNESS_SUBJECT=mixed STELE_ROBUSTNESS_ROUNDS=$${STELE_ROBUSTNESS_ROUNDS:-16} $(chosen_etcd) \
	    $(cargo_test) --test robustness -- --ignored --nocapture random_faults

.PHONY: robustness-short
robustness-short: prerequisites ## nine robustness trials, in about three minutes
	STELE_ROBUSTNESS=short $(cargo_test) --test robustness -- --ignored --test-threads 1 \
	    random_faults stale_reads issue_14370 issue_15271 issue_18089 issue_21375 locks::failed_calls \
	    a_hash_that_takes_over_a_minute

.PHONY: conditions
conditions: $(chosen_server) etcd failover-client ## etcd and stele on slow networks and disks, in 27 minutes; tests/robustness/conditions/mod.rs lists the settings
	@scripts/install-fuse.sh
	$(conditions) conditions::$(OPTIONS)

.PHONY: conditions-short
conditions-short: $(chosen_server) etcd ## three combinations of these conditions, with generous timeouts
	@scripts/install-fuse.sh
	STELE_CONDITIONS_SHORT=1 $(conditions) conditions::side_by_side

.PHONY: failover
failover: $(chosen_server) etcd failover-client ## what etcd's Go client feels when a member fails; OPTIONS=side_by_side, kills or elections for one part
	@scripts/install-fuse.sh
	$(conditions) failover::$(OPTIONS)

.PHONY: failover-short
failover-short: $(chosen_server) failover-client ## 20 killed leaders cause no error and no wrong counter, in about a minute
	STELE_FAILOVER_SHORT=1 $(conditions) failover::kills

.PHONY: failover-generated
failover-generated: $(chosen_server) etcd ## as root: generated clients in four languages while members fail, in 30 minutes; OPTIONS=--help
	@CARGO_TARGET_DIR=$(target) $(real_servers) tests/clients/generated/failover/main.sh $(reference) $(OPTIONS)

.PHONY: failover-client
failover-client:
	$(failover_go) build -o '$(failover_client)' .

.PHONY: repair
repair: $(chosen_server) ## members repair 200 damages and survive wipes and late or flaky disks; OPTIONS=damages, wipes, transient or timing for one part
	$(repair) repair::$(OPTIONS) $(if $(OPTIONS),,--skip repair::transient --skip repair::timing)
	$(if $(OPTIONS),,$(repair) repair::transient)
	$(if $(OPTIONS),,$(repair) repair::timing)

.PHONY: repair-short
repair-short: $(chosen_server) ## 15 damages, some wipes and transient faults, and each rule of repair, in about four minutes
	STELE_REPAIR_SHORT=1 $(repair) repair::$(OPTIONS) --skip repair::timing

.PHONY: upgrade
upgrade: prerequisites ## a rolling upgrade from the former release, which is built from git's history
	former=$${STELE_FORMER_BINARY:-$$(scripts/build-former.sh '$(target)')}; \
	STELE_FORMER_BINARY=$$former $(cargo_test) --test formats --test archive -- --ignored --nocapture upgrade::

.PHONY: bench
bench: $(chosen_server) etcd ## the highest rates of gets and puts on etcd and stele, with a light client; OPTIONS=--help
	$(load) -- $(OPTIONS)

.PHONY: bench-quick
bench-quick: $(chosen_server) etcd ## gets and puts on etcd and stele, with small data and short rounds
	$(load) -- --quick $(OPTIONS)

.PHONY: bench-cluster
bench-cluster: $(chosen_server) etcd ## like `bench`, on three members, and with swaps at saturation
	$(load) -- --cluster $(OPTIONS)

.PHONY: benchmarks
benchmarks:
	$(benches_go) build -o '$(abspath $(target))/bench/bin/' ./...

.PHONY: bench-rows
bench-rows: $(chosen_server) etcd benchmarks ## stele's share of etcd's costs in about 100 kinds of ordinary work: over 35 minutes; OPTIONS=--help
	$(call benchmark,rows,rows) $(OPTIONS)

.PHONY: bench-scale
bench-scale: $(chosen_server) etcd benchmarks ## the rows' gets, counts, short lists and restart, with ten million keys
	$(call benchmark,rows,scale) --scale 100 --txn-ops 128 --runs 1 \
	    --only '^list/(get|count|prefix)|^upkeep/stop-and-start' $(OPTIONS)

.PHONY: bench-counts
bench-counts: $(chosen_server) benchmarks ## the instructions, cache misses, allocations and copies of one get and one swap; OPTIONS=--help
	@scripts/install-valgrind.sh
	$(call benchmark,counts,counts) $(OPTIONS)

.PHONY: bench-etcd
bench-etcd: $(chosen_server) etcd ## etcd's own load generator on etcd and on stele: 15 minutes
	scripts/etcd-benchmark.sh $(reference) $${STELE_BINARY:-$(server)}

.PHONY: bench-kubernetes
bench-kubernetes: $(chosen_server) etcd benchmarks ## the load of a Kubernetes cluster on etcd and stele, over time: 5 minutes; OPTIONS=--help
	$(call benchmark,kubernetes,kubernetes) $(OPTIONS)

.PHONY: bench-large
bench-large: $(chosen_server) benchmarks ## three members with 30 GB: a snapshot, checks and a replacement under load; 25 minutes, 57 GB of disk
	$(call benchmark,kubernetes,large) --profile large --upkeep $(OPTIONS)

.PHONY: bench-conditions
bench-conditions: $(chosen_server) etcd benchmarks ## one slow disk, zones, regions and little CPU time, on etcd and stele: 17 minutes; OPTIONS=--help
	$(call benchmark,kubernetes,conditions,$(own_network)) --conditions all $(OPTIONS)

.PHONY: bench-turns
bench-turns: $(chosen_server) etcd benchmarks ## races for one key on etcd, and on stele without and with turns: 6 minutes; OPTIONS=--help
	apiserver=$$(CARGO_TARGET_DIR=$(target) tests/clients/kubernetes/apiserver.sh); \
	STELE_KUBE_APISERVER=$$apiserver $(call benchmark,kubernetes,turns,$(own_network)) \
	    --conditions races --target etcd,stele,turns --duration 5s $(OPTIONS)

.PHONY: bench-consistent-reads
bench-consistent-reads: $(chosen_server) etcd ## gets and lists through Kubernetes' watch cache, on etcd and stele: 2 minutes; OPTIONS=--help
	$(kubernetes_go) "$$(scripts/install-go.sh)/go" -C benches/kubernetes/cacher build -o '$(abspath $(target))/bench/bin/cacher' .
	$(call benchmark,cacher,consistent-reads) $(OPTIONS)

.PHONY: bench-apiserver
bench-apiserver: $(chosen_server) etcd ## consistent lists through a real kube-apiserver, on etcd and stele: 3 minutes; OPTIONS=--help
	@CARGO_TARGET_DIR=$(target) tests/clients/kubernetes/control_plane/main.sh bench $(reference) $(OPTIONS)

.PHONY: kubernetes-samples
kubernetes-samples: etcd ## record the values of `make bench-kubernetes` from a real kube-apiserver
	apiserver=$$(CARGO_TARGET_DIR=$(target) tests/clients/kubernetes/apiserver.sh); \
	PYTHONPATH=tests/clients/kubernetes python3 -B benches/kubernetes/samples/record.py \
	    --etcd $(reference)/etcd --etcdctl $(reference)/etcdctl --apiserver "$$apiserver" \
	    --first-port "$$(scripts/free-ports.sh 7)" --out benches/kubernetes/samples/samples.json.gz

# The second clippy has no features, like plain `cargo test` and rust-analyzer.
.PHONY: lint
lint: prerequisites ## formatting, clippy, rustdoc and the linters of scripts and workflows
	scripts/lint-scripts.sh $(target)/tools
	tests/clients/console/lint.sh $(target)/tools
	"$$($(benches_go) env GOROOT)/bin/gofmt" -d benches tests/clients/go/failover \
	    tests/clients/kubernetes/storage tests/clients/generated examples/generated-client | diff /dev/null -
	$(benches_go) vet ./...
	$(benches_go) test ./...
	$(failover_go) vet ./...
	$(failover_go) test .
	cargo fmt --check
	cargo fmt --check --manifest-path tests/clients/rust/Cargo.toml
	$(cargo) clippy $(cargo_flags) $(incremental) $(test_features) --all-targets -- -D warnings
	$(cargo) clippy $(cargo_flags) $(incremental) --lib --bins -- -D warnings
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" \
	    $(cargo) doc $(cargo_flags) $(test_features) --no-deps --document-private-items

.PHONY: deny
deny: ## licences, sources and duplicates of the dependencies
	@scripts/cargo-deny.sh $(target)/tools check bans licenses sources

.PHONY: image
image: image-prerequisites $(if $(STELE_BINARY),,quick-server) ## the images stele and stele:drop-in, around the server of `make run` or STELE_BINARY
	$(wrap_image) "$${STELE_BINARY:-$(quick_server)}" '$(reference)/etcdctl'

.PHONY: image-prerequisites
image-prerequisites:
	@$(wrap_image) --check "$${STELE_BINARY:-}"
	@scripts/build-reference.sh $(reference) etcdctl

.PHONY: docker-test
docker-test: $(chosen_server) etcd ## the image and tests/image, on a base image made here
	CARGO_TARGET_DIR=$(target) scripts/docker-test.sh --local

.PHONY: kubeadm
kubeadm: $(chosen_server) etcd ## as root: the manual's steps under real kubeadm, on three nodes; OPTIONS=--help lists them
	@CARGO_TARGET_DIR=$(target) tests/clients/kubeadm/main.sh $(reference) $(OPTIONS)

.PHONY: chart
chart: $(chosen_server) etcd ## the Helm chart on the same nodes; needs root; OPTIONS=--help lists the scenarios
	@CARGO_TARGET_DIR=$(target) tests/clients/chart/main.sh $(reference) $(OPTIONS)

.PHONY: fmt
fmt: ## format all Rust
	cargo fmt
	cargo fmt --manifest-path tests/clients/rust/Cargo.toml
