# make install  the program `gossipd` and the library into .venv, with all that DNS and templates need
# make run    a live demo cluster with a shell (ARGS="--nodes 9 --liars 2" is passed on)
# make lesson  what gossip is, and what a lie does to it, in a browser (ARGS=--real shows simulated nodes)
# make test   all tests
# make test-quick  the tests of the core, and of each module that differs from main (or from another commit: SINCE=HEAD)
# make test-portable  some tests again without what only Linux has, and as macOS does it (tests/support/portable/)
# make check  lint, types, tests; CI runs the tests with two Pythons, as an ordinary user (.ci/run)
# make sim    200 random clusters with random faults, liars and settings, simulated (a minute; ARGS="--seeds 20")
# make search  liars that nobody told how to lie search for a broken promise, until Ctrl-C (ARGS="--seeds 80" takes a minute)
# make fuzz   searches for inputs that break one of our parsers, guided by the code that they reach (five minutes)
# make soak   ten minutes of mixed load on five nodes: fails on what is lost, crashes or grows (ARGS passed on)
# make docs   docs/EVENTS.md, docs/SETTINGS.md and config/events.schema.json anew, from what explains events and settings
# make bench  what the listener, the core, the library, shipping and an idle node cost, as ratios (four minutes; needs a C compiler)
# make figures  what the protocol has targets for, simulated at full size (some minutes; ARGS="--scale 0.1" is faster)
# make scorecard  every attack with several shares of liars, simulated; the worst go into docs/ATTACKS.md (long; ARGS="--nodes 20")
# make race   gossipd beside kinship and Serf: real processes, default settings (a quarter of an hour; ARGS="--nodes 20 --start 0")
# make deb    a Debian package in dist/, for machines with this one's Debian and processor; they need no package index
# make outside  the real programs around a node: systemd, ssh, chats, collectors, web servers (as root; ARGS="-m 'not long'" is what CI runs)
# make hosts-install  twelve empty machines become a cluster by ssh (as root, some minutes; fetches Debian once)
# make outages  outages, twenty times each: what people read of them (half an hour; ARGS="--times 3 --only rack")
# make hosts  nodes on hosts with networks of their own, while these fail (half an hour; ARGS="--hosts 12 --only partition")
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
RACE := .venv-race
DEB := .venv-deb
DEB_PYTHON ?= /usr/bin/python3
PIP := python -m pip install --quiet --disable-pip-version-check

.PHONY: install run lesson test test-quick test-portable lint types check sim search fuzz soak bench docs scorecard figures race hosts hosts-install outages outside deb clean

install: $(VENV)/.installed-gossipd
	@echo "gossipd is installed; now run:  . $(BIN)/activate"

run: $(VENV)/.installed
	@$(BIN)/python gossipd.py demo $(ARGS)

lesson: $(VENV)/.installed
	@$(BIN)/python gossipd.py lesson $(ARGS)

# In seven processes, for many tests mostly wait; a module's tests stay together, as they may share a cluster. What is
# compiled is kept, even where the environment says otherwise: the tests start hundreds of nodes. They find it compiled
# already, or each would do that.
test: $(VENV)/.installed-dev
	@echo "testing: some four minutes on two cores ..."
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m compileall -q -j 0 -x test_ gossip tools tests
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest --no-header -n 7 --dist loadfile --no-loadscope-reorder $(ARGS)

# The core's tests always run, and load no gevent because the shared fixtures are left out. tools/select_tests.py
# selects the tests of the files that changed, and names the files for which it found none.
SINCE ?= main
test-quick: $(VENV)/.installed-dev
	PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -q -n 2 --confcutdir=tests/unit/core tests/unit/core $(ARGS)
	@selected=$$($(BIN)/python -m tools.select_tests $(SINCE)) && if [ -n "$$selected" ]; then \
		echo "testing" $$selected; \
		PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -q -n 2 --dist loadfile $$selected $(ARGS); fi

test-portable: $(VENV)/.installed-dev
	PYTHONDONTWRITEBYTECODE= PYTHONPATH=$(CURDIR)/tests/support/portable $(BIN)/python -m pytest -q -n 4 --dist loadfile \
		-m portable $$(grep -lr --include='test_*.py' 'mark\.portable' tests) $(ARGS)

lint: $(VENV)/.installed-dev
	$(BIN)/ruff check .

types: $(VENV)/.installed-dev
	$(BIN)/mypy gossip gossipd.py tools

check: lint types test

sim: $(VENV)/.installed
	@$(BIN)/python -m tools.search --clusters --seeds 200 $(ARGS)

search: $(VENV)/.installed
	@$(BIN)/python -m tools.search $(ARGS)

fuzz: $(VENV)/.installed-fuzz
	@$(BIN)/python -m tools.fuzz $(ARGS)

soak: $(VENV)/.installed
	@$(BIN)/python -m tools.soak.runner $(ARGS)

bench: $(VENV)/.installed $(RACE)/.installed
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m tools.bench $(ARGS)

docs: $(VENV)/.installed
	@$(BIN)/python -m gossip.log.event_docs
	@$(BIN)/python -m gossip.config.reference

scorecard: $(VENV)/.installed
	@$(BIN)/python gossipd.py sim --scorecard --worst docs/ATTACKS.md $(ARGS)

figures: $(VENV)/.installed
	@$(BIN)/python -m tools.figures $(ARGS)

race: $(VENV)/.installed $(RACE)/.installed
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m tools.race.runner $(ARGS)

hosts: $(VENV)/.installed-dev
	@$(BIN)/python -m tests.support.hosts.table $(ARGS)

outages: $(VENV)/.installed-dev
	@$(BIN)/python -m tests.support.alerts.outage_table $(ARGS)

# One after the other: each starts programs that want a machine for themselves.
outside: $(VENV)/.installed-dev
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest --no-header -v -rs --durations=10 $(if $(findstring tests/,$(ARGS)),,tests/outside) $(ARGS)

hosts-install: $(VENV)/.installed-dev
	@$(BIN)/python -m tests.support.deploy.install_scenario $(ARGS)

$(BIN)/python:
	@$(PYTHON) -c 'import sys; v = sys.version_info; sys.exit(v < (3, 11) and f"gossipd needs Python 3.11 or later, found {v[0]}.{v[1]}; call make PYTHON=/path/to/python3.11")'
	@echo "preparing $(VENV): half a minute, and only this time ..."
	@$(PYTHON) -m venv $(VENV) || { echo "no virtual environment could be made; on Debian: apt-get install python3-venv"; rm -rf $(VENV); exit 1; }

$(VENV)/.installed: requirements.txt | $(BIN)/python
	@echo "installing into $(VENV) ..."
	@$(BIN)/$(PIP) -r requirements.txt
	@touch $@

$(VENV)/.installed-extras: requirements/dns.txt requirements/templates.txt $(VENV)/.installed
	@echo "installing what DNS and templates need ..."
	@$(BIN)/$(PIP) $(patsubst %,-r %,$(filter %.txt,$^))
	@touch $@

# What changes in this folder changes there, too.
$(VENV)/.installed-gossipd: pyproject.toml $(VENV)/.installed-extras
	@$(BIN)/$(PIP) --no-deps --editable .
	@touch $@

# Most of it is never imported, so Python compiles it when it is: that saves a third of the time.
$(VENV)/.installed-dev: requirements/dev.txt $(VENV)/.installed-extras | $(BIN)/python
	@echo "installing what the tests need: a minute or two, and only this time ..."
	@$(BIN)/$(PIP) --no-compile -r requirements/dev.txt
	@touch $@

$(VENV)/.installed-fuzz: requirements/fuzz.txt $(VENV)/.installed-dev
	@$(BIN)/$(PIP) -r requirements/fuzz.txt
	@touch $@

# The other racers stay out of the node's own environment.
$(RACE)/.installed: requirements/race.txt | $(BIN)/python
	@echo "installing into $(RACE) ..."
	@$(BIN)/python -m venv --clear $(RACE)
	@$(RACE)/bin/$(PIP) -r requirements/race.txt
	@touch $@

# The packages are those of Debian's Python, whatever runs the rest. Only a pip elsewhere can install them.
$(DEB)/.installed: requirements.txt requirements/dns.txt requirements/templates.txt | $(BIN)/python
	@$(DEB_PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11) and "the package needs a Debian with Python 3.11 or later")'
	@$(DEB_PYTHON) -m venv --clear --without-pip $(DEB)
	@$(BIN)/python -m pip --python $(DEB)/bin/python install --quiet --disable-pip-version-check --no-compile $(patsubst %,-r %,$(filter %.txt,$^))
	@touch $@

deb: $(DEB)/.installed
	@rm -f dist/gossipd_*.deb
	@PYTHONPATH=. $(DEB)/bin/python deb/build.py

clean:
	rm -rf $(VENV) $(RACE) $(DEB) dist .pytest_cache .mypy_cache .ruff_cache .hypothesis .fuzz
