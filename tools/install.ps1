# Installs, upgrades and uninstalls DCNR for one user of Windows. It needs no other file and no administrator.
#
# Each installation is a new environment beside the old one. When it works, its launchers, which name its Python, are copied to `bin`.
# An old environment is deleted when no process uses it, so a running process never sees files of two versions.
#
# Windows PowerShell 5.1 must run this file: keep it ASCII, and use no newer syntax.
[CmdletBinding(PositionalBinding = $false)]
param([Parameter(Position = 0)][string]$Source, [string[]]$Extras = @(), [switch]$Uninstall, [switch]$Purge, [switch]$Help)
Set-StrictMode -Version 2
$ErrorActionPreference = 'Stop'
if ($ExecutionContext.SessionState.LanguageMode -ne 'FullLanguage') { throw 'A policy restricts scripts on this machine: ask its administrator.' }

$Usage = @'
usage: install.ps1 [-Extras 'NAME,...'] SOURCE   install or upgrade DCNR
       install.ps1 [-Extras 'NAME,...']          upgrade from the same source as before
       install.ps1 -Uninstall [-Purge]           remove DCNR and its services; -Purge also deletes identities and data

SOURCE is the path or URL of a wheel, or the URL or folder of a git repository. @NAME after a URL chooses a branch, tag or commit.
-Extras pnode adds torch. DCNR_TORCH chooses another build of it: a requirement, path or URL for pip.
'@
$PythonUrl = 'https://www.python.org/ftp/python/3.15.1/python-3.15.1-amd64.zip'
# Prints the interpreter on which environments would be based, if there are wheels for it. The Store's redirects writes to AppData.
$PythonProbe = @'
import ensurepip, ssl, sys, sysconfig, venv
assert sys.version_info[:2] == (3, 15) and sys.implementation.name == "cpython"
assert sysconfig.get_platform() == "win-amd64" and not sysconfig.get_config_var("Py_GIL_DISABLED")
assert "WindowsApps" not in sys.base_prefix
print(sys._base_executable)
'@
$Root = [IO.Path]::Combine("$env:LOCALAPPDATA", 'dcnr', 'program')
$State = [IO.Path]::Combine("$env:LOCALAPPDATA", 'dcnr', 'state')
if ($env:XDG_STATE_HOME) { $State = [IO.Path]::Combine($env:XDG_STATE_HOME, 'dcnr') }
# Its name has the version, because the previous environment still needs its own Python during an upgrade.
$OwnPython = [IO.Path]::Combine($Root, 'python3.15')
$Bin = [IO.Path]::Combine($Root, 'bin')
$Dcnr = [IO.Path]::Combine($Bin, 'dcnr.exe')

function Join-Name { [IO.Path]::Combine([string[]]$args) }
function Read-Text($Path) { if ([IO.File]::Exists($Path)) { [IO.File]::ReadAllText($Path).Trim() } else { '' } }
function Find-Item($Folder, $Pattern) { if ([IO.Directory]::Exists($Folder)) { [IO.Directory]::GetFileSystemEntries($Folder, $Pattern) } }
function New-Name($Prefix) { Join-Name $Root "$Prefix.$([Guid]::NewGuid().ToString('N').Substring(0, 6))" }

# Runs a program and returns its output. PowerShell 5.1's own calls lose quotes in arguments, decode output by the console's code page,
# and turn a line on a redirected stderr into an exception.
function Invoke-Program([string]$Program, [string[]]$Arguments, [switch]$Quiet) {
    $start = New-Object Diagnostics.ProcessStartInfo $Program
    $start.Arguments = ($Arguments | ForEach-Object { '"' + ($_ -replace '(\\*)"', '$1$1\"' -replace '(\\+)\z', '$1$1') + '"' }) -join ' '
    $start.UseShellExecute, $start.RedirectStandardOutput, $start.RedirectStandardError = $false, $true, [bool]$Quiet
    $start.StandardOutputEncoding = [Text.Encoding]::UTF8
    $variables = @{ PYTHONIOENCODING = 'utf-8'; PYTHONDONTWRITEBYTECODE = ''; PIP_NO_CACHE_DIR = '1'; PIP_USER = '0'; PIP_PREFER_BINARY = '1' }
    foreach ($name in $variables.Keys) { $start.EnvironmentVariables[$name] = $variables[$name] }
    $process = [Diagnostics.Process]::Start($start)
    if ($Quiet) { $process.BeginErrorReadLine() }
    $output = $process.StandardOutput.ReadToEnd().Trim()
    $process.WaitForExit()
    if ($process.ExitCode) { throw "$output`n$Program has ended with status $($process.ExitCode).".Trim() }
    $output
}

function Invoke-Pip($Environment, [string[]]$Arguments) {
    $null = Invoke-Program (Join-Name $Environment Scripts python.exe) (@('-P', '-m', 'pip', '--disable-pip-version-check') + $Arguments)
}

# A virus scanner opens each new file for a moment, during which neither the file nor its folder can be moved.
function Invoke-Patiently([scriptblock]$Action) {
    foreach ($attempt in 1..50) { try { return & $Action } catch { Start-Sleep -Milliseconds 100 } }
    & $Action
}

# The prefix lifts the limit of 260 characters. Remove-Item can fail halfway, because it finds a folder not yet empty.
function Remove-Tree($Path) {
    $long = [IO.Path]::GetFullPath($Path) -replace '^(?=[A-Z]:)', '\\?\'
    Invoke-Patiently { if ([IO.Directory]::Exists($long)) { [IO.Directory]::Delete($long, $true) } else { [IO.File]::Delete($long) } }
}

function Test-Open($File) {
    if (-not [IO.File]::Exists($File)) { return $false }
    try { [IO.File]::Open($File, 'Open', 'Read', 'None').Close(); $false } catch { $true }
}

function Assert-System {
    $processor = if ($env:PROCESSOR_ARCHITEW6432) { $env:PROCESSOR_ARCHITEW6432 } else { $env:PROCESSOR_ARCHITECTURE }
    $system = [Environment]::OSVersion
    if ($system.Platform -ne 'Win32NT' -or $system.Version.Major -lt 10 -or $processor -ne 'AMD64') {
        throw "This installer needs Windows 10 or 11 on x86_64, found $system on $processor. On Linux and macOS, use the file install."
    }
}

# Returns a source in the form that pip takes. A bare name is refused, because pip would install whoever's package has that name.
function Resolve-Source([string]$Given) {
    if ($Given -match '://') { if ($Given -match '^git\+|\.whl($|[?#])') { return $Given } else { return "git+$Given" } }
    if ($Given -match '^([^/\\:]+@[^/\\:]+):(.*)') { return "git+ssh://$($Matches[1])/$($Matches[2])" }
    $path = $ExecutionContext.SessionState.Path.GetUnresolvedProviderPathFromPSPath($Given)
    if ([IO.Directory]::Exists($path)) { return 'git+' + (New-Object Uri $path).AbsoluteUri }
    if ([IO.File]::Exists($path) -and $path -like '*.whl') { return $path }
    throw "found no wheel and no git repository at ${Given}: expected a file that ends with .whl, a folder or a URL"
}

# Returns a Python that fits, or nothing. That of the installed version comes first, so that an upgrade keeps its packages.
function Find-Python($Previous) {
    $candidates = @(if ($Previous) { Join-Name $Previous Scripts python.exe }) + (Join-Name $OwnPython python.exe)
    $candidates += @(Get-Command python.exe -CommandType Application -All -ErrorAction Ignore | ForEach-Object { $_.Path })
    $registered = 'HKCU:\Software\Python\PythonCore\*\InstallPath', 'HKLM:\Software\Python\PythonCore\*\InstallPath'
    $candidates += @(Get-Item $registered -ErrorAction Ignore | ForEach-Object { $_.GetValue('ExecutablePath') })
    # The python.exe in WindowsApps is an alias that opens the Store.
    foreach ($candidate in $candidates | Where-Object { $_ -notlike '*WindowsApps*' -and [IO.File]::Exists($_) }) {
        try { return Invoke-Program $candidate '-I', '-X', 'utf8', '-c', $PythonProbe -Quiet } catch { Write-Verbose "$_" }
    }
}

# Unpacks a Python for DCNR alone, which registers nothing, and returns its path. TLS authenticates it, as it does pip's downloads.
function Install-Python {
    Write-Host "No Python 3.15 for 64 bits was found: downloading $PythonUrl"
    [Net.ServicePointManager]::SecurityProtocol = [Net.ServicePointManager]::SecurityProtocol -bor [Net.SecurityProtocolType]::Tls12
    $client = New-Object Net.WebClient
    if ($client.Proxy) { $client.Proxy.Credentials = [Net.CredentialCache]::DefaultNetworkCredentials }
    Add-Type -AssemblyName System.IO.Compression, System.IO.Compression.FileSystem
    try { $archive = [IO.Compression.ZipArchive]::new([IO.MemoryStream]::new($client.DownloadData($PythonUrl))) } catch {
        throw "The download has failed: $($_.Exception.GetBaseException().Message)`nInstall Python from python.org, then run this again."
    }
    $unpacked = New-Name old
    [IO.Compression.ZipFileExtensions]::ExtractToDirectory($archive, $unpacked)
    if ([IO.Directory]::Exists($OwnPython)) { [IO.Directory]::Move($OwnPython, (New-Name old)) }
    Invoke-Patiently { [IO.Directory]::Move($unpacked, $OwnPython) }
    Join-Name $OwnPython python.exe
}

# Makes an environment that starts with the packages of the previous one. So an upgrade downloads little, and keeps the versions of torch
# and numpy, on which the numeric class of a running session depends. Hard links would not do: no name of a loaded DLL can be deleted.
function New-Environment($Environment, $Previous) {
    $python = Find-Python $Previous
    if (-not $python) { $python = Install-Python }
    $null = Invoke-Program $python '-I', '-c', @'
import pathlib, shutil, sys, venv
new, old = map(pathlib.Path, sys.argv[1:])
keep = (old / "Lib/site-packages/pip").is_dir() and "\nversion = %d.%d." % sys.version_info[:2] in (old / "pyvenv.cfg").read_text("utf-8")
venv.create(new, with_pip=not keep)
if keep:
    shutil.copytree(old / "Lib/site-packages", new / "Lib/site-packages", dirs_exist_ok=True)
# Every process of the environment keeps this file open, which Test-Open sees.
(new / "Lib/site-packages/dcnr-in-use.pth").write_text('import os, sys; os.open(sys.prefix + "/pyvenv.cfg", os.O_RDONLY)\n')
'@, $Environment, $(if ($Previous) { $Previous } else { $Environment })
}

# Adds the version with which DCNR is tested. One that is installed stays, because the numeric class of a running session depends on it.
function Install-Torch($Environment, $Names) {
    $wanted = $env:DCNR_TORCH -or ($Names -split ',') -contains 'pnode'
    if ($env:DCNR_TORCH -and $env:DCNR_TORCH -ne 'default') {
        Invoke-Pip $Environment 'install', '-qq', '--no-compile', $env:DCNR_TORCH
    } elseif ($wanted -and -not (Find-Item (Join-Name $Environment Lib site-packages) torch)) {
        Invoke-Pip $Environment 'install', '-qq', '--no-compile', 'torch==2.16.0'
    }
}

function Install-Package($Environment, $From, $Names) {
    Write-Host 'fetching DCNR'
    Invoke-Pip $Environment 'wheel', '-q', '--no-deps', '--wheel-dir', $Environment, $From # `dcnr invite` offers the wheel to volunteers.
    $wheel = Find-Item $Environment 'dcnr-*.whl'
    if (-not $wheel) { throw "found $(Find-Item $Environment '*.whl'), expected a wheel of dcnr" }
    [IO.File]::SetAttributes($wheel, 'Normal') # The copy of a read-only file could not be deleted.
    Install-Torch $Environment $Names
    Write-Host "installing dcnr[$Names]"
    Invoke-Pip $Environment 'uninstall', '-qq', '--yes', 'dcnr' # pip would keep another commit of the same version.
    Invoke-Pip $Environment 'install', '-q', '--no-compile', '--no-warn-script-location', "${wheel}[$Names]"
    # This tests the modules of orchestrators and PNodes, and compiles them.
    $load = 'from dcnr.cli.processes.fork_server import *; load_pnode(portable=False); load_orchestrator()'
    try { $null = Invoke-Program (Join-Name $Environment Scripts python.exe) '-P', '-c', $load } catch {
        throw "$_`nIf torch lacks a DLL, install the Visual C++ Redistributable: https://aka.ms/vs/17/release/vc_redist.x64.exe"
    }
}

# Makes an environment the current one. A program that runs can be neither replaced nor deleted, but it can be renamed.
function Switch-Environment($Environment) {
    $null = [IO.Directory]::CreateDirectory($Bin)
    [IO.File]::WriteAllText((Join-Name $Environment name), [IO.Path]::GetFileName($Environment))
    $copies = @(
        @((Join-Name $Environment Scripts dcnr.exe), $Dcnr),
        @((Join-Name $Environment Scripts dcnrw.exe), (Join-Name $Bin dcnrw.exe)),
        @((Join-Name $Environment Lib site-packages dcnr install.ps1), (Join-Name $Root install.ps1)),
        @((Join-Name $Environment name), (Join-Name $Root current)))
    foreach ($copy in $copies) {
        $next, $target = (New-Name old), $copy[1]
        [IO.File]::Copy($copy[0], $next)
        if ([IO.File]::Exists($target)) { Invoke-Patiently { [IO.File]::Move($target, (New-Name old)) } }
        Invoke-Patiently { [IO.File]::Move($next, $target) }
    }
}

# Deletes the environments and launchers that are neither current nor in use. What cannot be deleted waits for the next upgrade.
function Remove-Unused {
    $current = Read-Text (Join-Name $Root current)
    foreach ($item in @(Find-Item $Root 'env.*') + @(Find-Item $Root 'old.*')) {
        if ([IO.Path]::GetFileName($item) -eq $current -or (Test-Open (Join-Name $item pyvenv.cfg))) { continue }
        try { Remove-Tree $item } catch { Write-Verbose "$_" }
    }
}

function Get-OwnService {
    if (-not ([IO.File]::Exists($Dcnr) -and (Find-Item (Join-Name $State services) '*'))) { return }
    (Invoke-Program $Dcnr 'service', 'status', '--json') -split '\r?\n' | Where-Object { $_ } |
        ForEach-Object { ConvertFrom-Json $_ } | Where-Object { $_.program -eq $Dcnr }
}

# Restarts services with the current version, and returns whether all of them have started.
function Restart-OwnService($Services) {
    $started = $true
    foreach ($service in $Services) {
        try { Write-Host (Invoke-Program $Dcnr 'service', 'restart', $service.name) } catch { Write-Warning "$_"; $started = $false }
    }
    $started
}

# Returns the identities of the stores in this user's homes, each with its format, as one text.
function Get-StoreIdentity { @(Find-Item $State '*' | ForEach-Object { Read-Text (Join-Name $_ store store.json) }) -join '' }

# Returns to the previous environment, unless that version cannot run the services either: it refuses a store that the new one has
# migrated, which may also be in a bucket. $Stores are the identities before the upgrade. Returns whether it has returned.
function Undo-Upgrade($Environment, $Previous, $Services, $Stores) {
    if ((Get-StoreIdentity) -ne $Stores) { return $false }
    Switch-Environment $Previous
    if (Restart-OwnService $Services) { return $true }
    Switch-Environment $Environment
    $null = Restart-OwnService $Services
    $false
}

# Adds `bin` to the user's PATH, or removes it. [Environment] would write the other entries back with their %VARIABLES% expanded.
function Set-UserPath([bool]$Present) {
    $key = [Microsoft.Win32.Registry]::CurrentUser.CreateSubKey('Environment')
    $entries = @($key.GetValue('Path', '', 'DoNotExpandEnvironmentNames') -split ';')
    if (($entries -contains $Bin) -eq $Present) { return }
    $key.SetValue('Path', (@(if ($Present) { $Bin }) + @($entries | Where-Object { $_ -ne $Bin })) -join ';', 'ExpandString')
    [Environment]::SetEnvironmentVariable('DCNR_INSTALLER', [NullString]::Value, 'User') # This makes Explorer read the variables again.
    if ($Present) { Write-Host "dcnr is on the PATH of new terminals. For this one:  `$env:Path += ';$($Bin.Replace("'", "''"))'" }
}

function Install-Dcnr {
    $previous = Read-Text (Join-Name $Root current)
    if ($previous) { $previous = Join-Name $Root $previous }
    $origin = if ($Source) { Resolve-Source $Source } elseif ($previous) { Read-Text (Join-Name $previous source) }
    if (-not $origin) { throw "expected a wheel or a git URL, found none`n$Usage" }
    $from = if ($origin -match '://' -or [IO.File]::Exists($origin)) { $origin } else { Find-Item $previous 'dcnr-*.whl' }
    if ($from -like 'git+*' -and -not (Get-Command git -ErrorAction Ignore)) {
        throw 'A git repository needs git, and none was found. Ask whoever has invited you for the wheel, or install Git for Windows.'
    }
    $names = @('light', 'lan') + $Extras
    if ($previous) { $names += Read-Text (Join-Name $previous extras) }
    if ($previous -and (Find-Item (Join-Name $previous Lib site-packages) torch)) { $names += 'pnode' }
    $names = ($names -split '[, ]' | Where-Object { $_ } | Select-Object -Unique) -join ','
    $environment, $running, $switched, $done = (New-Name env), @(), $false, $false
    try {
        New-Environment $environment $previous
        Install-Package $environment $from $names
        $version = Invoke-Program (Join-Name $environment Scripts dcnr.exe) '--version'
        [IO.File]::WriteAllText((Join-Name $environment source), $origin)
        [IO.File]::WriteAllText((Join-Name $environment extras), $names)
        try { $running = @(Get-OwnService | Where-Object { $_.running }) } catch {
            Write-Warning 'The installed version cannot list its services: `dcnr service restart` starts them.'
        }
        $stores = Get-StoreIdentity
        $switched = $true
        Switch-Environment $environment
        if (-not (Restart-OwnService $running)) { throw 'A service did not start with the new version.' }
        $done = $true
    } finally { # Unlike catch, this also runs after Ctrl-C.
        if (-not $done -and $switched -and $previous -and -not (Undo-Upgrade $environment $previous $running $stores)) {
            Write-Host 'The new version stays installed, because the previous one cannot run the services any more.'
            Write-Host 'Remove the cause, then run:  dcnr service restart NAME'
        } elseif (-not $done) {
            Write-Host "The installation has failed.$(if ($previous) { ' The previous version is still installed.' })"
        }
        Remove-Unused
    }
    Write-Host "$version is installed as $Dcnr"
    if (@(Find-Item $Root 'env.*').Count -gt 1) {
        Write-Host 'Processes that you have started by hand keep their version until you start them again.'
    } else {
        foreach ($older in Find-Item $Root 'python*' | Where-Object { $_ -ne $OwnPython }) { try { Remove-Tree $older } catch { Write-Verbose "$_" } }
    }
    Set-UserPath $true
}

function Uninstall-Dcnr {
    try { $services = @(Get-OwnService) } catch { throw 'The services cannot be listed. Install DCNR again, then uninstall it.' }
    foreach ($service in $services) { Write-Host (Invoke-Program $Dcnr 'service', 'uninstall', $service.name) }
    foreach ($environment in Find-Item $Root 'env.*') {
        Invoke-Patiently { if (Test-Open (Join-Name $environment pyvenv.cfg)) { throw "A process still uses $environment. End all dcnr commands, then run this again." } }
    }
    if ($Purge) { # Installations with pip and checkouts use the same state folder.
        foreach ($folder in Find-Item $State '*' | ForEach-Object { $_; Find-Item $_ '*' }) {
            if (Test-Open (Join-Name $folder lock)) { throw "A process still uses $folder. End it, then run this again." }
        }
        foreach ($folder in Find-Item (Join-Name $State services) '*') { throw "Another installation has the service in $folder. Uninstall that service, then run this again." }
    }
    Set-UserPath $false
    foreach ($item in Find-Item $Root '*' | Where-Object { $_ -ne (Join-Name $Root lock) }) { Remove-Tree $item }
    Write-Host 'DCNR is uninstalled.'
    if (-not [IO.Directory]::Exists($State)) { return }
    if (-not $Purge) { return Write-Host "Its identities and data stay in $State, for a later installation. Delete this folder if you do not need them." }
    Remove-Tree $State
    Write-Host "Its identities and data in $State are deleted."
}

function Invoke-Installer {
    if ($Help) { return Write-Host $Usage }
    if ($Purge -and -not $Uninstall) { throw '-Purge needs -Uninstall' }
    Assert-System
    $null = [IO.Directory]::CreateDirectory($Root)
    try { $lock = [IO.File]::Create((Join-Name $Root lock), 1, 'DeleteOnClose') } catch [IO.IOException] {
        throw "Another installer is running for ${Root}: wait until it has ended."
    }
    try { if ($Uninstall) { Uninstall-Dcnr } else { Install-Dcnr } } finally {
        $lock.Close()
        foreach ($folder in $Root, [IO.Path]::GetDirectoryName($Root)) { try { [IO.Directory]::Delete($folder) } catch { Write-Verbose "$_" } } # If empty.
    }
}

if ($MyInvocation.InvocationName -ne '.') { # Tests load only the functions.
    try { Invoke-Installer } catch { [Console]::Error.WriteLine("$_"); exit 1 }
}
