"""Who reads a community's health."""

from dcnr.protocol import messages as m
from tests.gateway.test_organizers import ORGANIZE, community, gateway


async def test_the_orchestrator_decides_who_reads_the_health_and_the_plan():
    calls = community()
    async with gateway(calls, people_refresh_s=3600, people_stale_s=7200) as session:
        for is_organizer, status in ((True, 200), (False, 403)):
            calls.orchestrator.ask(m.SetOrganizer(name="Eve", organizer=is_organizer))
            for path in ("health", "cleanup"):
                async with session.get(ORGANIZE + path) as response:
                    assert response.status == status
