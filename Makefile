# `make` prints the first paragraph of this comment, and `make help` prints both.
#
# make install  install the `gossipd` command and the library into .venv
# make run      a live demo cluster with a shell (ARGS="--nodes 9 --liars 2")
# make lesson   a browser lesson on gossip and false reports (ARGS=--real shows simulated nodes)
# make test     unit, integration and smoke tests, in about five minutes (ARGS=tests/e2e/features/web runs only those)
# make check    lint, formatting, types and all tests, before you submit a change
#
# make test-slow  the other end-to-end tests, released versions, long simulations and the tools
# make test-quick  the tests of the core, and of each module that differs from main (or from another commit: SINCE=HEAD)
# make test-portable  rerun some tests without Linux-only features, emulating macOS (tests/support/portable/)
# make lint   run ruff's checks, and check the formatting and the length of functions
# make types  run mypy
# make coverage  the lines and branches that `make test` and `make test-slow` miss (long; ARGS=tests/unit limits it)
# make search  search for accepted lies, false deaths and slow recovery in random clusters, until Ctrl-C (ARGS="--seeds 20", "--clusters" or "--help")
# make model  check the Spin model of the security guarantees, and replay its runs against the core (needs spin and a C compiler)
# make fuzz   coverage-guided fuzzing of the parsers (five minutes)
# make mutate  mutation tests of the code that decides what to trust and who is dead (long; ARGS=gossip/server/net/tls limits it)
# make soak   ten minutes of mixed load on five nodes; fails on data loss, crashes or leaks (ARGS is passed on)
# make docs   regenerate the reference pages in docs/ and config/events.schema.json
# make manifest  list the files that packages take, after `git add` or `git rm` in gossip/, config/ or docs/
# make bench  relative cost of the listener, core, library, log shipping and an idle node (half an hour; needs a C compiler)
# make figures  check the protocol's performance targets in full-size simulations (over an hour; ARGS="--scale 0.1" is faster)
# make churn  simulate a week of autoscaling; fails unless memory, requests and the log level off (long; ARGS="--days 3 --per-day 200")
# make scorecard  simulate every attack with several shares of liars; writes the worst results to docs/internals/ATTACKS.md (long; ARGS="--nodes 20")
# make race   compare gossipd with kinship and Serf: real processes, default settings (an hour; ARGS="--nodes 20 --start 0" or "--only-mass-start")
# make deb    build a Debian package in dist/ for this host's release, architecture and Python (DEB_PYTHON=/path/to/python chooses another)
# make outside  test against real systemd, ssh, alert receivers, collectors and web servers (as root; ARGS="-m 'not long'" omits the slowest)
# make outages  run each outage twenty times and report the alerts (half an hour; ARGS="--times 3 --only rack")
# make hosts  inject network faults and a CPU shortage among test hosts (80 minutes; ARGS="--hosts 12 --only partition")
# make clean  delete the virtual environments, caches and results

# A PYTHON on the command line is binding. One in the environment is only preferred, because a profile may export
# the variable for another tool.
CHOSEN_PYTHON := $(if $(filter command,$(origin PYTHON)),$(PYTHON))
VENV_PYTHON = $(or $(CHOSEN_PYTHON),$(shell sh tools/find_python.sh))
VENV := .venv
BIN := $(VENV)/bin
RACE := .venv-race
DEB := .venv-deb
# The package's service runs on this interpreter, so it is a system-wide one. Debian's own comes first.
DEB_PYTHON ?= $(shell PYTHON= PATH=/usr/bin:/bin:/usr/local/bin sh tools/find_python.sh)
PIP := python -m pip install --quiet --disable-pip-version-check

.PHONY: short-help help install run lesson bytecode test test-slow test-quick test-portable coverage lint types check search model fuzz mutate soak bench docs manifest scorecard figures churn race hosts outages outside deb clean

short-help:
	@sed -n '/^# make install/,/^#$$/s/^# //p' Makefile
	@echo "make help     list all targets"

help:
	@sed -n 's/^# make /make /p' Makefile

install: $(VENV)/.installed-gossipd
	@echo "gossipd is installed; now run:  . $(BIN)/activate"

run: $(VENV)/.installed-extras
	@$(BIN)/python gossipd.py demo $(ARGS)

lesson: $(VENV)/.installed
	@$(BIN)/python gossipd.py lesson $(ARGS)

# A test's directory decides which target runs it. Test paths in ARGS replace these directories. `make test` is a bare
# `pytest`, which takes its directories from pyproject.toml, and its processes from tests/support/plugins/parallel.py.
SLOW_TESTS := tests/e2e tests/compat tests/slow
unless_named = -o testpaths='$(1)'
names_slow_tests = $(filter-out tests/smoke% tests/integration% tests/project% tests/unit%,$(foreach word,$(filter-out -%,$(ARGS)),$(if $(findstring tests,$(word)),$(word))))

# Compile first, regardless of the environment: otherwise each of the hundreds of nodes that the tests start could
# compile its modules again.
COMPILE := $(BIN)/python -m compileall -q -j 0 -x test_ gossip tools tests
bytecode: $(VENV)/.installed-dev
	@$(COMPILE)

test: $(VENV)/.installed-$(if $(names_slow_tests),dev,test)
	@$(COMPILE)
	@echo "testing: about five minutes on two cores ..."
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest --no-header $(ARGS)

test-slow: bytecode
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest --no-header $(call unless_named,$(SLOW_TESTS)) $(ARGS)

# Report even if tests fail: measuring slows the code down, which tests of speed and memory notice.
coverage: bytecode
	@rm -rf .coverage
	@PYTHONDONTWRITEBYTECODE= $(BIN)/coverage run -m pytest --no-header $(call unless_named,tests) $(ARGS); status=$$?; \
		$(BIN)/coverage combine -q && $(BIN)/coverage report && $(BIN)/coverage html && exit $$status

# The core's tests always run, and load no gevent because the shared fixtures are left out. tools/select_tests.py
# selects the tests of the files that changed, and names the files for which it found none.
SINCE ?= main
test-quick: $(VENV)/.installed-dev
	PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -q -n 2 --dist load --confcutdir=tests/unit/core tests/unit/core $(ARGS)
	@selected=$$($(BIN)/python -m tools.select_tests $(SINCE)) && if [ -n "$$selected" ]; then \
		echo "testing" $$selected; \
		PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -q -n 2 --dist loadfile $$selected $(ARGS); fi

test-portable: $(VENV)/.installed-dev
	PYTHONDONTWRITEBYTECODE= PYTHONPATH=$(CURDIR)/tests/support/portable $(BIN)/python -m pytest -q -n 4 --dist loadfile \
		-m portable $$(grep -lr --include='test_*.py' 'mark\.portable' tests) $(ARGS)

lint: $(VENV)/.installed-dev
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/python -m tools.function_length gossip gossipd.py tools tests

types: $(VENV)/.installed-dev
	$(BIN)/mypy gossip gossipd.py tools

check: lint types test test-slow

search: $(VENV)/.installed
	@$(BIN)/python -m tools.search $(ARGS)

model: $(VENV)/.installed
	@$(BIN)/python -m tools.model $(ARGS)

fuzz: $(VENV)/.installed-fuzz
	@$(BIN)/python -m tools.fuzz $(ARGS)

mutate: $(VENV)/.installed-mutate
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m tools.mutate $(ARGS)

soak: $(VENV)/.installed
	@$(BIN)/python -m tools.soak.runner $(ARGS)

bench: $(VENV)/.installed-extras $(VENV)/.installed-locust $(RACE)/.installed
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m tools.bench $(ARGS)

docs: $(VENV)/.installed
	@$(BIN)/python -m tools.reference

MANIFEST := gossip/manifest.txt
manifest:
	@files=$$(git ls-files --error-unmatch gossipd.py gossip config docs) && echo "$$files" > $(MANIFEST)

scorecard: $(VENV)/.installed
	@$(BIN)/python gossipd.py sim --scorecard --worst docs/internals/ATTACKS.md $(ARGS)

figures: $(VENV)/.installed
	@$(BIN)/python -m tools.figures $(ARGS)

churn: $(VENV)/.installed
	@$(BIN)/python -m tools.churn $(ARGS)

race: $(VENV)/.installed $(RACE)/.installed
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m tools.race.runner $(ARGS)

hosts: $(VENV)/.installed-dev $(RACE)/.installed
	@$(BIN)/python -m tests.support.hosts.table $(ARGS)

outages: $(VENV)/.installed-dev
	@$(BIN)/python -m tests.support.alerts.outage_table $(ARGS)

outside: $(VENV)/.installed-dev
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest --no-header -v --durations=10 $(call unless_named,tests/outside) $(ARGS)

# Timestamps do not show that an environment is broken. Declaring its first targets phony rebuilds them, and all that
# depends on them. Only a CHOSEN_PYTHON is compared: `make test` keeps what `make install PYTHON=...` chose.
check_venv = $(shell sh tools/check_venv.sh $(1) $(2))
VENV_FAULT := $(call check_venv,$(VENV),$(CHOSEN_PYTHON))
.PHONY: $(if $(VENV_FAULT),$(BIN)/python $(VENV)/.installed)
.PHONY: $(if $(call check_venv,$(RACE),$(BIN)/python),$(RACE)/.installed)
.PHONY: $(if $(and $(wildcard $(DEB)),$(call check_venv,$(DEB),$(DEB_PYTHON))),$(DEB)/.installed)

# $(call require_python,COMMAND,VARIABLE): refuse an older Python, and name the variable that chooses another.
require_python = $(1) -c 'import sys; sys.exit(sys.version_info < (3, 14) and "gossipd needs Python 3.14 or later, found %d.%d; install it, or call make $(2)=/path/to/python3.15" % sys.version_info[:2])'

$(BIN)/python:
	@$(call require_python,$(VENV_PYTHON),PYTHON)
ifeq ($(VENV_FAULT),)
	@echo "preparing $(VENV): about 30 seconds, first run only ..."
else
	@echo "rebuilding $(VENV), because $(VENV_FAULT) ..."
endif
	@$(VENV_PYTHON) -m venv $(if $(VENV_FAULT),--clear) $(VENV) || { echo "could not create a virtual environment; on Debian: apt-get install python3-venv"; rm -rf $(VENV); exit 1; }

$(VENV)/.installed: requirements/node.txt | $(BIN)/python
	@echo "installing into $(VENV) ..."
	@$(BIN)/$(PIP) -r requirements/node.txt
	@touch $@

$(VENV)/.installed-extras: requirements/dns.txt requirements/templates.txt $(VENV)/.installed
	@echo "installing the dependencies for DNS and templates ..."
	@$(BIN)/$(PIP) $(patsubst %,-r %,$(filter %.txt,$^))
	@touch $@

# An editable install: changes in this directory take effect immediately.
$(VENV)/.installed-gossipd: pyproject.toml $(VENV)/.installed-extras
	@$(BIN)/$(PIP) --no-deps --editable .
	@touch $@

$(VENV)/.installed-test: requirements.txt $(VENV)/.installed
	@echo "installing test dependencies, first run only ..."
	@$(BIN)/$(PIP) -r requirements.txt
	@touch $@

$(VENV)/.installed-locust: requirements/locust.txt $(VENV)/.installed
	@echo "installing Locust ..."
	@$(BIN)/$(PIP) -r requirements/locust.txt
	@touch $@

# Most of these modules are never imported, so --no-compile saves a third of the installation time.
$(VENV)/.installed-dev: requirements/dev.txt $(VENV)/.installed-test
	@echo "installing development dependencies: a minute or two, first run only ..."
	@$(BIN)/$(PIP) --no-compile -r requirements/dev.txt
	@touch $@

$(VENV)/.installed-fuzz: requirements/fuzz.txt $(VENV)/.installed-dev
	@$(BIN)/python -c 'import sys; sys.exit(sys.version_info >= (3, 15) and "Atheris needs Python 3.14; call make fuzz PYTHON=python3.14")'
	@$(BIN)/$(PIP) -r requirements/fuzz.txt
	@touch $@

$(VENV)/.installed-mutate: requirements/mutate.txt $(VENV)/.installed-dev
	@$(BIN)/$(PIP) -r requirements/mutate.txt
	@touch $@

# The programs that gossipd is compared with get a separate environment.
$(RACE)/.installed: requirements/race.txt | $(BIN)/python
	@echo "installing into $(RACE) ..."
	@$(BIN)/python -m venv --clear $(RACE)
	@$(RACE)/bin/$(PIP) -r requirements/race.txt
	@touch $@

# Install for DEB_PYTHON, regardless of PYTHON. This environment has no pip, so use the one in .venv.
$(DEB)/.installed: requirements/node.txt requirements/dns.txt requirements/templates.txt | $(BIN)/python
	@$(call require_python,$(DEB_PYTHON),DEB_PYTHON)
	@$(DEB_PYTHON) -m venv --clear --without-pip $(DEB)
	@$(BIN)/python -m pip --python $(DEB)/bin/python install --quiet --disable-pip-version-check --no-compile $(patsubst %,-r %,$(filter %.txt,$^))
	@touch $@

deb: $(DEB)/.installed
	@rm -f dist/gossipd_*.deb
	@PYTHONPATH=. $(DEB)/bin/python deb/build.py

clean:
	rm -rf $(VENV) $(RACE) $(DEB) dist .pytest_cache .mypy_cache .ruff_cache .hypothesis .fuzz .mutate .coverage
