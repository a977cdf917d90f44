"""Has the providers look at this machine and at what they need to reach, for `kubevip doctor`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import create_task_group, fail_after
from attrs import evolve, frozen

from kubevip._contract.calls import Finding
from kubevip.errors import KubevipError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip._config.resolved import ResolvedInstance
    from kubevip._config.survey import Survey
    from kubevip._contract.calls import Outlook

#: How long an instance may take; they are examined side by side.
LONGEST_SECONDS = 15.0


@frozen(kw_only=True)
class Examined:
    """The findings of one instance; `name` is as in "election raft"."""

    name: str
    findings: tuple[Finding, ...]


async def examine(surveyed: Survey, status: Mapping[str, object] | None) -> tuple[Examined, ...]:
    """Return the findings about each instance that can be examined, in the order of the survey.

    :param status: the status of the running daemon; None: no daemon runs.
    """
    found: dict[str, tuple[Finding, ...]] = {}

    async def examine_one(name: str, instance: ResolvedInstance, outlook: Outlook) -> None:
        found[name] = tuple(await _findings(instance, outlook))

    async with create_task_group() as tg:
        for instance, outlook in surveyed.asked:
            if instance.provider.examine is not None:
                name = f"{instance.kind.value} {instance.name}"
                found[name] = ()  # keeps its place
                tg.start_soon(examine_one, name, instance, evolve(outlook, status=status))
    return tuple(Examined(name=name, findings=findings) for name, findings in found.items())


async def _findings(instance: ResolvedInstance, outlook: Outlook) -> Sequence[Finding]:
    assert instance.provider.examine is not None  # the caller has looked
    consequence = "nothing is known of what it needs"
    try:
        with fail_after(LONGEST_SECONDS):
            findings: Sequence[Finding] = await instance.provider.examine(instance.config, outlook)
            return findings
    except TimeoutError:
        return [Finding(fact=f"it gave no answer within {LONGEST_SECONDS:g} s", consequence=consequence)]
    except KubevipError as error:
        return [Finding(fact=str(error), consequence=consequence)]
    except OSError as error:
        return [Finding(fact=f"{error.filename or 'it'}: {error.strerror}", consequence=consequence)]
