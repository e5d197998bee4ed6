"""Finding an installed llama.cpp, and reading its headers."""

import ctypes
import ctypes.util
import sys

import pytest

from dcnr.compute.llama_cpp.binding import Library
from dcnr.compute.llama_cpp.installation import FOLDER_VARIABLE, find_installation, own_prefix
from dcnr.errors import ComputeError

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the names of the libraries are those of Linux")

HEADER = """
#define LONG_MACRO(x) \\
    struct params { int wrong; };
typedef int32_t token;
typedef struct device * device_t;
typedef bool (*progress_callback)(float progress, void * data);
enum mode { MODE_A, /* a comment, with a comma */ MODE_B = 0x10, MODE_C, };
struct inner { uint8_t small; double wide; };
struct params {
    device_t * devices;   // NULL-terminated; see {docs}
    enum mode mode;
    bool flag;
    progress_callback progress;
    void (*inline_callback)(int a, int b);
    struct inner nested;
    const token ids[3];
};
struct conditional {
#ifdef EXTRA
    int extra;
#endif
    int last;
};
MY_API size_t strlen(const char * text);
MY_API DEPRECATED(int abs(int value), "use another");
MY_API int declared_only(void);
"""


@pytest.fixture
def library(tmp_path):
    (tmp_path / "a.h").write_text(HEADER)
    return Library([ctypes.util.find_library("c")], [tmp_path / "a.h"])


def test_layouts_values_and_signatures_are_those_of_the_header(library):
    params = library.struct("params")
    offsets = {name: getattr(params, name).offset for name, _ in params._fields_}
    assert offsets == {
        "devices": 0,
        "mode": 8,
        "flag": 12,
        "progress": 16,
        "inline_callback": 24,
        "nested": 32,
        "ids": 48,
    }
    assert ctypes.sizeof(params) == 64
    assert library.enum("mode") == {"MODE_A": 0, "MODE_B": 16, "MODE_C": 17}
    assert (library.strlen(b"four"), library.abs(-3)) == (4, 3)


def test_only_what_is_needed_and_missing_is_refused_by_name(library):
    assert not library.has("unknown")
    for name in ("unknown", "declared_only"):
        with pytest.raises(ComputeError, match=f"lacks the function {name}"):
            getattr(library, name)
    with pytest.raises(ComputeError, match="lacks the field renamed in params"):
        library.struct("params")().renamed = 1
    with pytest.raises(ComputeError, match="is not understood"):
        library.struct("conditional")


def install(prefix, headers="include", libraries="lib", ggml_headers=None):
    for name in ("llama.h", "ggml.h", "ggml-backend.h", "ggml-alloc.h", "libllama.so", "libggml.so"):
        folder = libraries if name.endswith(".so") else (name.startswith("ggml") and ggml_headers) or headers
        (prefix / folder).mkdir(parents=True, exist_ok=True)
        (prefix / folder / name).touch()
    return prefix


@pytest.mark.parametrize(
    "layout",
    [
        {},
        {"libraries": "lib/x86_64-linux-gnu"},
        {"libraries": "lib64"},
        {"libraries": "build/bin", "ggml_headers": "ggml/include"},
        {"headers": ".", "libraries": "."},
    ],
    ids=["Homebrew and conda", "Debian", "Fedora", "sources", "flat"],
)
def test_a_named_folder_may_have_each_usual_layout(layout, tmp_path):
    found = find_installation({FOLDER_VARIABLE: str(install(tmp_path / "a b", **layout))})
    assert [path.name for path in found.libraries] == ["libllama.so", "libggml.so"]
    assert found.backends == found.libraries[0].parent


def test_the_own_folder_comes_before_the_path_and_a_named_one_is_never_replaced(tmp_path):
    environment = {"XDG_STATE_HOME": str(tmp_path), "PATH": str(tmp_path / "conda" / "bin")}
    (install(tmp_path / "conda") / "bin").mkdir()
    for name in ("llama-server", "libggml-cpu-haswell.so"):
        (tmp_path / "conda" / "bin" / name).touch(0o755)
    assert find_installation(environment).backends == tmp_path / "conda" / "bin"
    assert install(own_prefix(environment)) == find_installation(environment).prefix
    (install(tmp_path / "named") / "include" / "llama.h").unlink()
    with pytest.raises(ComputeError, match=r"DCNR_LLAMA_CPP has no llama\.h"):
        find_installation(environment | {FOLDER_VARIABLE: str(tmp_path / "named")})
