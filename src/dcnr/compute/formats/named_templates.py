"""Merges a model's named chat templates into one that selects among them, so that serving, training and every export need only one."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping

_USES_TOOLS = "tools or messages | selectattr('role', 'equalto', 'tool') | list"
"""Jinja condition for the template ``tool_use``. Unlike in ``transformers``, results of calls count, which ``default`` would garble."""


def merged_templates(named: Mapping[str, str]) -> str:
    """Returns a template that renders the one that the variable ``template_name`` names, else ``tool_use`` for a conversation with tools,
    else ``default``. Without one of that name, the first is the default; '' = there is none."""
    default = named.get("default") or next(iter(named.values()), "")
    if len(named) <= 1:
        return default
    branches = []
    for name, template in named.items():
        if name != "default":
            unnamed = f" or (not template_name and ({_USES_TOOLS}))" if name == "tool_use" else ""
            branches.append(f"if template_name == {json.dumps(name)}{unnamed} %}}\n{_embedded(template)}")
    return "{% " + "{% el".join(branches) + f"{{% else %}}\n{_embedded(default)}{{% endif %}}"


def _embedded(template: str) -> str:
    """Returns a template as the body of a block. Jinja drops the last line break of a source, and the blanks before a block's end."""
    return re.sub(r"(\r\n|\r|\n)\Z", "", template, count=1) + "{{ '' }}"
