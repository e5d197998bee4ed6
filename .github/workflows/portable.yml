# The tests with the marker `portable` on real systems. CONTRIBUTING.md describes the jobs.
name: portable

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  TRIALS: all # Many stored digests are checked by long trials.
  PIP_DISABLE_PIP_VERSION_CHECK: "1"

jobs:
  light:
    name: ${{ matrix.system }}
    strategy:
      fail-fast: false
      matrix:
        system: [windows-2025, macos-15, ubuntu-24.04-arm, ubuntu-24.04]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install --prefer-binary --editable ".[light,lan,portable-test]"
      - run: python -m pytest -m portable -n 3 --dist loadfile -rfEs

  torch:
    name: the stored digests that need torch
    runs-on: ubuntu-24.04 # They are those of the portable class, on Linux with AVX2.
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install "torch==2.16.0" --index-url https://download.pytorch.org/whl/cpu
      - run: python -m pip install --prefer-binary --editable ".[pnode,lan,portable-test]"
      - run: >-
          python -m pytest -n 3 --dist loadfile -rfEs tests/compute/training/test_portable.py tests/extensions/test_seams.py
          tests/compute/qlora/test_equal_bits.py tests/released/test_store.py

  installer:
    name: install.ps1 in Windows PowerShell 5.1
    runs-on: windows-2025
    timeout-minutes: 30
    defaults:
      run:
        shell: powershell
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - name: Build the wheel
        run: python -m pip wheel --no-deps --wheel-dir dist .
      - name: Install it
        run: |
          powershell -ExecutionPolicy Bypass -File tools\install.ps1 (Get-Item dist\*.whl).FullName
          if ($LASTEXITCODE) { exit $LASTEXITCODE }
          Add-Content -Encoding ascii $env:GITHUB_PATH "$env:LOCALAPPDATA\dcnr\program\bin"
      - name: Run it
        run: dcnr --version
      - name: Upgrade it, with torch
        run: |
          $program = "$env:LOCALAPPDATA\dcnr\program"
          powershell -ExecutionPolicy Bypass -File "$program\install.ps1" -Extras pnode
          if ($LASTEXITCODE) { exit $LASTEXITCODE }
          & "$program\$(Get-Content "$program\current")\Scripts\python.exe" -c "import torch"
      - name: Uninstall it
        run: |
          powershell -ExecutionPolicy Bypass -File tools\install.ps1 -Uninstall -Purge
          if ($LASTEXITCODE) { exit $LASTEXITCODE }
          if (Test-Path "$env:LOCALAPPDATA\dcnr\program\bin") { throw 'The program is still there.' }
