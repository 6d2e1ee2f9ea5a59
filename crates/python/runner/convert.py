"""Converts messages into what workflows receive, and their results into messages.

The runner has six files: convert.py, durable.py, run.py, parallel.py, descriptors.py and main.py. The host joins them in this
order, so each may use names of the files before it. It supports Python 3.9 and later, and uses only the standard library.
"""

import base64
import collections
import collections.abc
import datetime
import decimal
import enum
import json
import math
import re
import sys
import uuid


class Refused(Exception):
    """A result or a setting that cannot be stored, with the code of the failure."""

    def __init__(self, message, code="PYTHON_RESULT"):
        super().__init__(message)
        self.code = code


def request_of(headers, data, attachments, declared):
    """Returns the `_request` of a workflow: the headers, and over them the files and the keys of the body."""
    request = {usual_name(name): value for name, value in headers.items()}
    is_body_free = data is None or isinstance(data, dict)
    for name, content in attachments.items():
        request["body" if name == "payload" and is_body_free else name] = content
    # The flow's `input` has checked only the body.
    for name in declared:
        request.pop(name, None)
    if isinstance(data, dict):
        request.update(data)
    elif data is not None:
        request["body"] = data
    return request


def usual_name(header):
    """Returns `Content-Type` for `content-type`. Messages have lower-case names."""
    return "-".join("GitHub" if part == "github" else part.capitalize() for part in header.split("-"))


# The last three come from AWS Lambda, and are ignored.
ANSWER_KEYS = ("headers", "body", "isBase64Encoded", "statusDescription", "multiValueHeaders", "cookies")


def answer_of(result, limits):
    """Returns status, headers and body of the answer that a workflow has returned."""
    if not isinstance(result, (dict, collections.abc.Mapping)):
        return 200, {}, result
    key = next((key for key in ("status_code", "statusCode") if key in result), None)
    if key is None:
        return 200, {}, result
    status, body = result[key], result.get("body")
    if isinstance(status, str) and status.isdecimal():
        # AWS Lambda accepts it, and many examples for Lambda have it.
        status = int(status)
    if not isinstance(status, int) or isinstance(status, bool) or not 200 <= status <= 599:
        raise Refused(f"$.{key}: must be a whole number from 200 to 599")
    for name in result:
        # Probably data of an API or a caller. It would be lost, and whoever has sent `body` would choose the whole result.
        if name != key and name not in ANSWER_KEYS:
            raise Refused(f"{member('$', name)}: would be lost: a dict with `{key}` is an answer, so put your data into its `body`")
    if result.get("isBase64Encoded") is True and isinstance(body, (str, bytes)):
        try:
            # Without `validate`, Python drops unknown characters, such as those of the alphabet for URLs.
            body = base64.b64decode(body[:0].join(body.split()), altchars=b"-_", validate=True)
        except ValueError:
            raise Refused("$.body: must be Base64, because isBase64Encoded is true") from None
    return int(status), headers_of(result.get("headers"), limits), body


def headers_of(headers, limits):
    if headers is None:
        return {}
    if not isinstance(headers, collections.abc.Mapping):
        raise Refused("$.headers: must be a dict of texts")
    found = {}
    for name, value in headers.items():
        path = member("$.headers", name)
        if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9._-]{1,%d}" % limits["name_chars"], name):
            raise Refused(f"{path}: is no name of a header: letters, digits, `-`, `_` and `.`")
        if name.lower() in limits["reserved_headers"] or value is None:
            continue
        if isinstance(value, enum.Enum):
            value = value.value
        if isinstance(value, bool) or not isinstance(value, (str, int, float)):
            raise Refused(f"{path}: must be a text")
        value = str(value)
        if len(value) > limits["header_chars"] or not re.fullmatch(r"[\t\x20-\x7e]*", value):
            raise Refused(f"{path}: must be printable ASCII, at most {limits['header_chars']} characters")
        found[name.lower()] = value
    if len(found) > limits["headers"]:
        raise Refused(f"$.headers: has more than {limits['headers']} headers")
    if sum(len(name) + len(value) for name, value in found.items()) > limits["headers_bytes"]:
        raise Refused(f"$.headers: has more than {limits['headers_bytes']} characters")
    return found


def payload_of(body, headers, limits):
    """Returns a body as JSON and attachments. Bytes become the attachment `payload`, and are sent unchanged."""
    if isinstance(body, str) and "json" in headers.get("content-type", "").lower():
        # It is JSON already. As data, it would reach the caller in quotation marks.
        body = plain(body, "$").encode()
    if isinstance(body, (bytes, bytearray, memoryview)):
        data, attachments = b"null", {"payload": bytes(body)}
    else:
        data, attachments = encode(body), {}
    size = len(data) + sum(map(len, attachments.values()))
    if size > limits["result_bytes"]:
        raise Refused(f"the result has {size:,} bytes, at most {limits['result_bytes']:,} are allowed")
    return data, attachments


def texts_of(settings):
    """Returns each setting as JSON text, to find out later which ones a run has changed."""
    return {name: json.dumps(value, sort_keys=True) for name, value in settings.items()}


def changes_of(settings, before, secrets, limits):
    """Returns the settings that a run has written, and the names of those that it has removed."""
    changed = {}
    for name, value in settings.items():
        if not isinstance(name, str):
            raise Refused(f"the name of a setting must be a text, not {name!r:.100}", "PYTHON_SETTINGS")
        try:
            value = json.loads(encode(value, f"setting {name}"), parse_int=integer)
        except Refused as error:
            raise Refused(str(error), "PYTHON_SETTINGS") from None
        except OverflowError:
            message = f"setting {name}: an integer in settings may have 64 bits; store a larger one as text"
            raise Refused(message, "PYTHON_SETTINGS") from None
        if json.dumps(value, sort_keys=True) != before.get(name):
            changed[name] = value
    removed = [name for name in before if name not in settings]
    for name in secrets:
        if name in changed or name in removed:
            message = f"setting {name}: is a secret, and runs cannot change secrets: what they write is not encrypted"
            raise Refused(message, "PYTHON_SETTINGS")
    size = len(json.dumps([changed, removed], ensure_ascii=False).encode())
    if size > limits["settings_bytes"]:
        message = f"the run has written settings of {size:,} bytes, at most {limits['settings_bytes']:,} are allowed"
        raise Refused(message, "PYTHON_SETTINGS")
    return changed, removed


def integer(digits):
    """Reads an integer. The host would round one that needs more than 64 bits."""
    number = int(digits)
    if not -(2**63) <= number < 2**64:
        raise OverflowError
    return number


def encode(value, path="$"):
    """Returns a value as JSON. `path` names the value in errors."""
    try:
        # Most results need no conversion, and this is the fast way.
        data = dump(value)
        # json.dumps writes both keys of `{1: "a", "1": "b"}`. Only a key that looks converted can be there twice.
        if re.search(rb'"(?:[-0-9][-+.e0-9]*|true|false|null)":', data):
            json.loads(data, object_pairs_hook=check_unique_keys)
        return data
    except (TypeError, ValueError, RecursionError):
        pass
    try:
        return dump(plain(value, path))
    except RecursionError:
        raise Refused(f"{path}: contains itself, or is nested too deeply") from None
    except ValueError as error:
        raise Refused(f"{path}: {error}") from None


def check_unique_keys(members):
    if len(dict(members)) < len(members):
        # `encode` then calls `plain`, which names the key.
        raise ValueError


def dump(value):
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()


def plain(value, path):
    """Converts everything that has one obvious form in JSON, and refuses the rest with its place."""
    if value is None or isinstance(value, (bool, int)) and not isinstance(value, enum.Enum):
        return value
    if isinstance(value, enum.Enum):
        return plain(value.value, path)
    if isinstance(value, str):
        try:
            value.encode()
        except UnicodeEncodeError:
            raise Refused(f"{path}: the text contains a lone surrogate, which UTF-8 does not allow") from None
        return value
    if isinstance(value, float):
        if not math.isfinite(value):
            raise Refused(f"{path}: {float(value)} is no JSON")
        return value
    if isinstance(value, (bytes, bytearray, memoryview)):
        try:
            return bytes(value).decode()
        except UnicodeDecodeError:
            raise Refused(f"{path}: bytes must be text in UTF-8 here") from None
    if isinstance(value, collections.abc.Mapping):
        members = {}
        for key, content in value.items():
            name = key_of(key, path)
            if not isinstance(name, str):
                name = dump(name).decode()
            if name in members:
                raise Refused(f"{member(path, name)}: two keys are the same in JSON")
            members[name] = plain(content, member(path, key))
        return members
    if isinstance(value, (list, tuple, collections.deque)):
        return [plain(item, f"{path}[{index}]") for index, item in enumerate(value)]
    if isinstance(value, (datetime.date, datetime.time)):
        # pandas has a date that is missing, and differs even from itself.
        return value.isoformat() if value == value else None
    if isinstance(value, (decimal.Decimal, uuid.UUID)):
        return str(value)
    # Asks the class, because some objects claim to have every attribute.
    kind = type(value)
    if hasattr(kind, "model_dump"):  # pydantic 2
        return plain(value.model_dump(mode="json"), path)
    if hasattr(kind, "__fields__") and hasattr(kind, "dict"):  # pydantic 1
        return plain(value.dict(), path)
    if hasattr(kind, "tolist"):  # numpy, both arrays and single numbers
        return plain(list_of(value, path), path)
    names = None
    if hasattr(kind, "__dataclass_fields__"):
        names = [field.name for field in sys.modules["dataclasses"].fields(value)]
    elif hasattr(kind, "__struct_fields__"):  # msgspec
        names = kind.__struct_fields__
    elif hasattr(kind, "__attrs_attrs__"):
        names = [attribute.name for attribute in kind.__attrs_attrs__]
    if names is not None:
        return {name: plain(getattr(value, name), member(path, name)) for name in names if hasattr(value, name)}
    article = "an" if kind.__name__[:1].lower() in "aeiou" else "a"
    raise Refused(f"{path}: {article} {kind.__name__} is no JSON")


def list_of(value, path):
    """Returns the content of an array of numpy or pandas. Times become those of Python."""
    is_time = type(value).__module__.partition(".")[0] == "numpy" and value.dtype.kind in "Mm"
    if is_time and has_integers(value):
        # Python knows no nanoseconds, so numpy returns numbers.
        value = value.astype(f"{value.dtype.kind}8[us]")
        if has_integers(value):
            raise Refused(f"{path}: Python has no such time, because it knows only the years from 1 to 9999")
    return value.tolist()


def has_integers(array):
    return any(isinstance(item, int) for item in array.ravel().tolist())


def key_of(key, path):
    if isinstance(key, enum.Enum):
        key = key.value
    if hasattr(type(key), "tolist"):  # a number or a time of numpy
        key = list_of(key, path)
    if isinstance(key, (datetime.date, datetime.time, bytes)):
        return plain(key, path)
    if isinstance(key, (decimal.Decimal, uuid.UUID)):
        return str(key)
    # json.dumps converts numbers, booleans and `None`.
    if key is None or isinstance(key, (str, int, float)):
        return key
    raise Refused(f"{path}: the key {key!r:.100} must be a text")


def member(path, key):
    if isinstance(key, str) and re.fullmatch(r"[\w-]{1,100}", key):
        return f"{path}.{key}"
    return f"{path}[{key!r:.100}]"
