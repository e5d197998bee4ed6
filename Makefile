# The two commands of a fresh machine are `make demo` and `make test`; .venv is made on the way.
.PHONY: demo test trials week lint format
# Further options of pytest for `make test`.
OPTIONS =
# Where `make week` keeps its homes and logs, and its model if that is not the one that `dcnr init` proposes.
WEEK_FOLDER ?= build/week
WEEK_MODEL ?=
# Containers often set this. Then pytest and its plugins would be compiled again in each process.
unexport PYTHONDONTWRITEBYTECODE

demo:
	@tools/bootstrap
	.venv/bin/dcnr demo

test:
	@tools/bootstrap test
	@# Three for two cores, because many tests wait for slow lines, deadlines or the disk. Each file is run by one worker, so that its tests
	@# share their networks of real processes.
	.venv/bin/python -m pytest -n 3 --dist loadfile --no-loadscope-reorder $(OPTIONS)

trials:
	@tools/bootstrap test
	TRIALS=all .venv/bin/python -m pytest -m trial -n 3 --dist loadfile --no-loadscope-reorder

week:
	@tools/bootstrap test,clients
	.venv/bin/python -m tests.week "$(WEEK_FOLDER)" $(WEEK_MODEL)

lint:
	@tools/bootstrap test
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .
	tools/biome check --error-on-warnings
	.venv/bin/python -m pytest checks
	.venv/bin/mypy
	.venv/bin/mypy --platform win32 --cache-dir .mypy_cache/windows --follow-imports skip -p dcnr.base.platform.windows
	.venv/bin/lint-imports

format:
	@tools/bootstrap test
	.venv/bin/ruff format .
	.venv/bin/ruff check --fix .
	tools/biome check --write
