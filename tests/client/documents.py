"""Random documents for `client.config`."""

from hypothesis import strategies as st

_TRICKY = ["no", "null", "~", "", "010", "1e3", "0o7", ".inf", "<<", "#fff", "a: b", "\r\n", "\x85", "\u2028"]
_TEXTS = st.text(max_size=8) | st.sampled_from(_TRICKY)
_NODES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | _TEXTS,
    lambda children: st.lists(children, max_size=4) | st.dictionaries(_TEXTS, children, max_size=4),
    max_leaves=8,
)
DOCUMENTS = st.dictionaries(_TEXTS, _NODES, max_size=4) | st.lists(_NODES, max_size=4)


def typed(data):
    """Return data in a form whose comparison tells 1, 1.0 and True apart."""
    if isinstance(data, dict):
        return {typed(name): typed(value) for name, value in data.items()}
    return [typed(item) for item in data] if isinstance(data, list) else (type(data), data)
