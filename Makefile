# make demo    three machines on this one, an address that survives: about a minute
# make test    the quick tests: two minutes on two fast CPUs
# make help    the rest

PYTHON ?=
export PYTHON
# Tests start thousands of processes. Without stored bytecode each of them would compile every module again.
unexport PYTHONDONTWRITEBYTECODE
# Root leaves no files of its own in the checkout of another user.
ifeq ($(shell test -O . || id -u),0)
SHELL := tools/root-shell
endif
BIN := .venv/bin
STAMP := .venv/.kubevip-setup
PYTEST := $(BIN)/python -m pytest
IN_PARALLEL = --numprocesses auto --dist $(SCHEDULER) --quiet
SCHEDULER := worksteal
# Here tests share costly fixtures, which each worker would otherwise build for itself.
test-packaging test-realtime: SCHEDULER := loadgroup
IN_ORDER := --no-print-directory --jobs=1 --keep-going
# The stages after `make test`. tests/stages.py says which tests each of them runs.
STAGES := test-computing test-packaging test-realtime test-timed

.DEFAULT_GOAL := help
.PHONY: help apiserver armhf setup demo test test-ci test-long test-all $(STAGES) transcripts lint check-style check-imports cluster test-cluster test-machines wheels deb packages image load-image deploy check-readme check-release release reference charts site simulate model fuzz judge constraints clean

help:            ## Show what there is to make
	@sed -n 's/^\([a-z%-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 20

armhf:           ## Unpack a Python for 32-bit ARM and what emulates it, outside this checkout; a minute the first time
	@tools/armhf

setup:           ## Make .venv with everything that development needs
	@tools/setup

demo:            ## Three machines in network namespaces, their leader killed, frozen, cut off and stopped
	@tools/setup run
	@$(BIN)/kubevip lab demo $(ARGS)

test: setup      ## Run the quick tests; ARGS="-k name" runs the tests of any stage that match, one after another
	@$(PYTEST) $(or $(ARGS),--stage=quick $(IN_PARALLEL))

test-ci:         ## Run make test, then test-computing, test-packaging, test-realtime and test-timed
	@$(MAKE) $(IN_ORDER) test $(STAGES)

test-long:       ## Run the tests marked `long`, which CI leaves out; ARGS=DIRECTORY runs those of one part
	@$(MAKE) $(IN_ORDER) $(STAGES) LONG=--long

test-all:        ## Run make test-ci, then test-long
	@$(MAKE) $(IN_ORDER) test-ci test-long

$(STAGES): test-%: setup
	$(PYTEST) --stage=$* $(LONG) $(IN_PARALLEL) $(ARGS)

transcripts: setup ## Write the files with which tests compare the output of commands, and the traces of raft
	@mkdir -p build && touch build/transcripts.begun
	KUBEVIP_REWRITE=1 $(PYTEST) --quiet -m transcript
	find tests -path '*/transcripts/*.txt' ! -newer build/transcripts.begun -print -delete

apiserver:       ## Make the Kubernetes programs that tests use, outside this checkout; needs Go, minutes the first time
	@tools/apiserver

cluster:         ## As root: a real kubeadm cluster in namespaces, with the image of this checkout; see tools/cluster
	@tools/cluster/cluster prepare
	@tools/cluster/cluster create 3 1
	@echo "tools/cluster/cluster exec n1 kubectl get nodes; tools/cluster/cluster down"

# The last release, from which a test upgrades.
RELEASED := 21ac6881

test-cluster: setup ## As root: the documentation's commands in such clusters; TESTS=upstream or neighbours for those
	@tools/cluster/cluster prepare $(RELEASED)
	-@$(if $(filter routing upstream,$(or $(TESTS),routing)),tools/apiserver upstream) # the tests cannot download
	@$(PYTEST) --timeout 5400 --verbose --capture no $(ARGS) \
		$(patsubst %,tests/cluster/test_%.py,$(or $(TESTS),guides first_service upgrade steady pair shrinking recipes routing anycast manager removal readiness))

chart: setup     ## Write the Helm chart and the plain manifests into dist/
	@$(BIN)/python tools/manifests.py dist

test-machines: setup ## As root: packages, role and wheels on a virtual machine and in other root file systems; see tools/machines
	@tools/machines/machines prepare
	@$(PYTEST) --timeout 1800 --verbose --exitfirst $(ARGS) \
		$(patsubst %,tests/machines/test_%.py,$(or $(TESTS),first_day steady later_days round_trip package role rpm roots bare_metal))

lint: setup      ## Run linters and type checkers
	@$(MAKE) --no-print-directory --jobs=4 --output-sync check-style check-imports build/checked/mypy build/checked/pyright

check-style:
	$(BIN)/ruff check --quiet
	$(BIN)/ruff format --check --quiet
	$(BIN)/python tools/readability.py $(SOURCE)

check-imports:
	@mkdir -p build
	$(BIN)/lint-imports import-contracts.toml --no-logo >build/imports.log || { cat build/imports.log; exit 1; }

# Type checkers read the source, not the tests, and run again only when a file or directory of it has changed since.
CORE := core/src daemon/src testkit/src
SOURCE := $(CORE) $(wildcard libs/*/src plugins/*/src) benchmarks tools
TYPED = $(shell find $(SOURCE) -name __pycache__ -prune -o -print) pyproject.toml $(STAMP)

build/checked/mypy: $(TYPED)
	@mkdir -p $(@D) && touch $@.begun
	$(BIN)/mypy $(filter %/src,$(SOURCE))
	$(BIN)/mypy --scripts-are-modules $(wildcard benchmarks/*.py) tools/check_model.py tools/check_readme.py tools/check_release.py tools/readability.py tools/reference.py tools/docstrings.py tools/plugin_api.py tools/charts.py tools/install tools/manifests.py tools/project.py tools/distributions.py tools/components.py tools/packages.py tools/unpack_python.py tools/machines/agent.py # apart: benchmarks/http.py would hide the module http
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin $(CORE)
	@mv $@.begun $@

build/checked/pyright: $(TYPED)
	@mkdir -p $(@D) && touch $@.begun
	$(BIN)/pyright
	@mv $@.begun $@

wheels:          ## Build the distributions into dist/
	@tools/setup build
	@tools/wheels dist

deb:             ## Build only the .deb of make packages
	@$(MAKE) --no-print-directory packages FORMATS=deb

packages:        ## Build .deb, .rpm and .tar.gz into dist/; ARCHITECTURES="arm64 armhf" for other CPUs, EXTRAS=k8s adds extras
	@tools/setup run
	@tools/wheels build/wheels >/dev/null
	@$(BIN)/python tools/packages.py dist --wheels build/wheels --formats $(or $(FORMATS),deb rpm tar) --architectures $(ARCHITECTURES) --extras "$(EXTRAS)"

check-readme: setup ## As root: run the README's first commands as an ordinary user of fresh systems; ARGS=debian-13 names one
	@$(BIN)/python tools/check_readme.py $(ARGS)

check-release: setup ## As root: run all checks of a release that this commit has not passed yet; ARGS="ci chaos" names some
	@$(BIN)/python tools/check_release.py $(ARGS)

# An installation of the last release, for `kubevip lab chaos --upgrade-from`.
.PHONY: build/released
build/released: setup
	rm -rf $@ && mkdir -p $@/source
	git archive $(RELEASED) | tar -x -C $@/source
	$(BIN)/python $@/source/tools/distributions.py $@/source/dist wheel
	cp $@/source/constraints.txt $@/source/tools/install $@/source/dist
	$(BIN)/python $@/source/dist/install $@ all
	rm -r $@/source

release: setup   ## Write all files of a release into dist/release; ARGS goes to the image's builder
	@tools/release dist/release $(ARGS)

image:           ## Build the container image, and write it to dist/kubevip-image.tar; IMAGE=... names it, PLATFORM=linux/arm64 is for other CPUs
	@tools/image "$(IMAGE)" $(if $(PLATFORM),--platform "$(PLATFORM)") $(ARGS)

load-image:      ## Import that archive on the NODES="root@n1 root@n2" of a Kubernetes cluster, by SSH
	@tools/load-image $(NODES)

deploy:          ## Install kubevip in kubectl's cluster, for Services from POOL=192.168.0.96/27; ARGS goes to kubevip manifest
	@IMAGE="$(IMAGE)" tools/deploy "$(POOL)" $(ARGS)

reference: setup ## Write the pages of docs/reference that are made from the code
	$(BIN)/python tools/reference.py

charts: setup    ## Draw the charts of docs/reference/performance.md from the results of bench-failover, bench-tcp and bench-http
	$(BIN)/python tools/charts.py build/bench docs/pictures

site: setup      ## Build the documentation as a site into build/site; a broken link is an error
	@tools/site

bench-%: setup   ## Run benchmarks/NAME.py; prints a table, writes build/bench/NAME.json
	@mkdir -p build/bench
	$(BIN)/python benchmarks/$*.py --json build/bench/$*.json $(ARGS)

# Runs the simulator $(1). A slow one plays only SEEDS / $(2) schedules.
SIMULATE = $(BIN)/python -m tests.simulators.raft.$(1) --seeds $$(( $(or $(SEEDS),10000) / $(2) )) \
	--first $(or $(FIRST),0) --part $(or $(PART),1) --parts $(or $(PARTS),1) --jobs 0 $(if $(TIMING),--timing $(TIMING))

simulate: setup  ## Run SEEDS seeded schedules of the raft simulator on all CPUs, from the seed FIRST on; PART=3 PARTS=10 runs a tenth; TIMING=steady or mixed
	$(call SIMULATE,simulator,1)
	$(call SIMULATE,recovery,8)
	$(call SIMULATE,copies,8)
	$(call SIMULATE,edits,8)
	$(call SIMULATE,guests,1)
	$(call SIMULATE,epochs,4)
	$(call SIMULATE,pairs,20)

model: setup     ## Check the model of raft's promise rule with Spin, and that it fails without each of its rules
	@$(BIN)/python tools/check_model.py

fuzz:            ## Fuzz the parsers that read the network, ten minutes for each target; tests/fuzz/README.md describes ARGS
	@tools/fuzz $(ARGS)

judge: setup     ## As root: let HAProxy and keepalived judge the import of SEEDS seeded files each; takes hours
	$(BIN)/python -m tests.judges haproxy --seeds $(or $(SEEDS),2000) --first $(or $(FIRST),0)
	$(BIN)/python -m tests.judges haproxy-tcp --seeds $(or $(SEEDS),2000) --first $(or $(FIRST),0)
	$(BIN)/python -m tests.judges keepalived --seeds $(or $(SEEDS),2000) --first $(or $(FIRST),0)

constraints: setup ## Write down the versions that are installed now; a comment stays beside its pin while that is unchanged
	@mkdir -p build
	$(BIN)/python -m pip list --format=freeze | grep -viE '^(kubevip|setuptools)' | sort -f > build/installed.txt
	awk 'NR == FNR { line[$$1] = $$0; next } { print ($$1 in line) ? line[$$1] : $$0 }' constraints.txt build/installed.txt > build/constraints.txt
	mv build/constraints.txt constraints.txt

clean:           ## Remove what was built
	rm -rf .venv build dist
