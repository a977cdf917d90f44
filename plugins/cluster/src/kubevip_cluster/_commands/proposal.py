"""Turns the file that a user applies into a version, and refuses a file that would take the cluster apart."""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from kubevip import Kind
from kubevip.cli import survey
from kubevip.errors import ConfigError
from kubevip_cluster._commands.sessions import UnchangedError
from kubevip_cluster._commands.token import find_observer
from kubevip_cluster._config import ROLE_NAME
from kubevip_cluster._setup.installation import CA_KEY_NAME
from kubevip_cluster._versions import sections
from kubevip_cluster._versions.collection import collect
from kubevip_cluster._versions.document import Document, decode_text, encode_text

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip import Problem
    from kubevip.cli import Options, Survey
    from kubevip_cluster._commands.members import Members
    from kubevip_cluster._versions.version import Version


@frozen(kw_only=True)
class Proposal:
    """A version without a number. `source_hash` is the SHA-256 of the user's file.

    `kept` are the sections that came from the cluster's file. `check_seconds` is the time after which an edited health
    check may take an address down. `losses` says what `--force` ends, or would end.
    """

    version: Version
    source_hash: str = ""
    kept: Sequence[str] = ()
    check_seconds: float = 0.0
    losses: Sequence[sections.Loss] = ()
    unrouted: Sequence[str] = ()


def read_file(options: Options) -> Survey:
    """Read the file `options.config`, and raise the errors that the cluster's sections cannot fix. Blocks."""
    found = survey(options, is_about_file=True)
    if found.is_refused and find_observer(found):
        document = Document(decode_text(Path(found.file).read_bytes()))
        if not document.root.get("elections").is_null:
            raise ConfigError(found.errors)
    return found


def propose(found: Survey, members: Members, current: Document, *, is_forced: bool) -> Proposal:
    """Return the version for a result of `read_file`. Blocks.

    :param current: the file that the cluster runs.
    :raises ConfigError: when the file is invalid.
    :raises UnchangedError: when it replaces the cluster's own sections, unless `is_forced`.
    """
    file = Path(found.file)
    content = file.read_bytes()
    directory = members.config_file.parent
    is_set_up = (directory / ROLE_NAME).exists()
    original = Document(decode_text(content))
    new = original
    kept: Sequence[str] = ()
    is_in_place = file.resolve() == members.config_file.resolve()  # such an edit is in effect as it is
    # --force installs a file as it is. But without `elections`, every member would then hold every address.
    can_stand_alone = not original.root.get("elections").is_null
    if is_set_up and not is_in_place and not (is_forced and can_stand_alone):
        new, kept = sections.keep_sections(original, current)
    try:
        if kept:
            found = survey_text(new.text, found.options)
        if found.is_refused:
            raise ConfigError(found.errors)
        observer = find_observer(found)
        private = [members.pki, directory / CA_KEY_NAME] if is_set_up else [members.pki]
        private += [observer.pki, observer.ca_key or observer.pki] if observer else []
        # If the cluster already reads a path elsewhere, each member has a file of its own there.
        in_use = {Path(node.value) for node in current.root.get("announcers").walk() if node.value}
        version = collect(new, found.list_files(), directory, private, list_credentials(found) - in_use)
    except ConfigError as error:
        if kept:
            raise locate_errors(error.problems, file, original) from None
        raise

    losses = list_losses(new, current, found) if is_set_up else list(sections.list_channel_losses(new, current))
    needs_force = bool(losses)
    if kept and can_stand_alone:
        losses += sections.list_channel_losses(original, current)
        if "virtualIPs" in kept:
            losses.append(sections.Loss("virtualIPs", "all virtual IPs"))
    if needs_force and not is_forced:
        effects = "".join(f"\n    {loss.effect} ({loss.key})" for loss in losses)
        remedy = "Leave these sections out of the file that you apply" if is_set_up else "Keep these keys as they are"
        raise UnchangedError(
            f"{file} would end, on all members:{effects}\n"
            f"Nothing was changed. {remedy}. If you mean it, use `kubevip apply --force`."
        )
    is_edited = new.root.get("groups").write_flow() != current.root.get("groups").write_flow()
    check_seconds = _find_check_seconds(found) if is_edited else 0.0
    return Proposal(
        version=version,
        source_hash=sha256(content).hexdigest(),
        kept=kept,
        check_seconds=check_seconds,
        losses=losses,
        unrouted=_list_unrouted(found, current),
    )


def list_credentials(found: Survey) -> set[Path]:
    """Return the files with which announcers log in to a cloud."""
    routed = {("announcers", it.name) for it in found.resolved.of_kind(Kind.ANNOUNCER) if it.provider.is_routed}
    return {file.path for file in found.list_files() if file.place.path[:2] in routed}


def survey_text(text: str, options: Options) -> Survey:
    """Read and validate a configuration that is in no file. Blocks."""
    with TemporaryDirectory(prefix="kubevip-") as temporary:
        file = Path(temporary, "config.yaml")
        file.write_bytes(encode_text(text))
        return survey(options._replace(config=file), is_about_file=True)


def locate_errors(problems: Sequence[Problem], file: Path, original: Document) -> ConfigError:
    """Return the error for the problems of a user's file, which were found after sections had been added to it."""
    return ConfigError([_locate(problem, file, original) for problem in problems])


def _locate(problem: Problem, file: Path, original: Document) -> Problem:
    """Move a problem to its line in the user's file. A problem in a section that was kept gets no line."""
    node = original.root.find_nearest(problem.place.path)
    line = 0 if node is original.root else original.text.count("\n", 0, node.key_start or node.start) + 1
    return evolve(problem, place=evolve(problem.place, file=str(file), line=line))


def list_losses(new: Document, current: Document, found: Survey) -> list[sections.Loss]:
    """Return what `new`, whose survey is `found`, would end of the cluster's own sections."""
    losses = [*sections.list_election_losses(new, current), *sections.list_channel_losses(new, current)]
    if losses:
        return losses
    if sections.has_other_keys(new, current):
        losses.append(sections.Loss("observers.cluster", "the use of the cluster's keys, and with it all tokens"))
    for name in sections.list_own_elections(current):
        if _uses_only_others(found, name) and not _uses_only_others(survey_text(current.text, found.options), name):
            losses.append(sections.describe_election_loss(name))
    return losses


def _uses_only_others(found: Survey, election: str) -> bool:
    """Return whether a configuration uses elections, but not this one."""
    used = {it.name for it in found.resolved.of_kind(Kind.ELECTION)}
    return bool(used) and election not in used


def _list_unrouted(found: Survey, current: Document) -> list[str]:
    """Return the addresses that lose their cloud's announcer. Nobody would notice that before the next failover."""
    unrouted = {vip.address for vip in found.resolved.vips if not vip.is_routed}
    has_announcers = any("announce" in node.children for node in current.root.walk())
    if not unrouted or not has_announcers:  # saves a survey
        return []
    before = survey_text(current.text, found.options).resolved.vips
    return [str(vip.address) for vip in before if vip.is_routed and vip.address in unrouted]


def _find_check_seconds(found: Survey) -> float:
    checks = [check for group in found.resolved.groups if group.withdraws_when_unfit for check in group.checks]
    return max((it.fall * max(it.interval_seconds, it.timeout_seconds) for it in checks), default=0.0)
