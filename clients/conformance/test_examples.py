"""The example shop, and the work queue of docs/RECIPES.md."""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from conuredb import Error

from nodes import HTTP, until

ROOT = Path(__file__).parents[2]


def test_shop_passes_its_own_tests():
    subprocess.run(["pytest", "--quiet", "-p", "no:cacheprovider"], cwd=ROOT / "examples/shop", check=True)


@pytest.fixture
def pool():
    with ThreadPoolExecutor(4) as threads:
        yield threads


@pytest.fixture
def queue(pool, conure_db):
    """Returns the recipe's functions. The node stops before `pool` does, which ends the workers of a failed test."""
    imports, *recipes = re.findall(r"^```python\n(.*?)^```", (ROOT / "docs/RECIPES.md").read_text(), re.S | re.M)
    exec(imports, names := {})
    names["db"] = Mock(wraps=conure_db)
    exec(next(it for it in recipes if "def work_once" in it), names)
    names["db"].reset_mock()
    return SimpleNamespace(**names)


@pytest.mark.parametrize("has_backlog", [True, False])
def test_four_workers_claim_each_job_once(queue, pool, has_backlog):
    jobs, done = [str(number) for number in range(40)], []
    for job in jobs if has_backlog else []:
        queue.submit(job)
    workers = pool.map(queue.work_once, [done.append] * len(jobs))
    for job in [] if has_backlog else jobs:
        queue.submit(job)
        until(lambda job=job: job in done)
    list(workers)
    assert sorted(done) == sorted(jobs) and queue.db.count("queue/") == 0
    assert queue.db.rename.call_count == len(jobs)


def test_job_returns_when_its_lease_ends(queue, pool, conure_node):
    queue.submit("abandoned")
    queue.submit("next")
    lease = HTTP.post(f"{conure_node.url}/leases?ttl=1h").json()["id"]
    assert queue.claim(lease).text == "abandoned"
    done = []
    queue.work_once(done.append)
    worker = pool.submit(queue.work_once, done.append)
    until(lambda: queue.db.watch.called)
    HTTP.delete(f"{conure_node.url}/leases/{lease}").raise_for_status()
    worker.result()
    assert done == ["next", "abandoned"]


def test_failing_job_does_not_block_the_others(queue):
    queue.submit("no number")
    queue.submit("1")
    with pytest.raises(ValueError):
        queue.work_once(int)
    queue.work_once(int)
    [job] = queue.db.scan("queue/job/")
    assert job.text == "no number" and 0 < queue.db.get(queue.claim_key(job.key)).ttl <= queue.RETRY_SECONDS


def test_refused_claim_costs_no_attempt(queue):
    queue.submit("1")
    with queue.db.lease(60) as lease:
        pass
    with pytest.raises(Error, match="lease"):
        queue.claim(lease.id)
    assert [it.key[-2:] for it in queue.db.scan("queue/")] == [b".0"]


def test_job_that_kills_its_worker_goes_to_the_back_and_is_set_aside(queue):
    def die_while_working():
        with queue.db.lease(60) as lease:
            return queue.claim(lease.id).text

    queue.submit("poison")
    for number in range(queue.MAX_ATTEMPTS):
        queue.submit(str(number))
        assert die_while_working() == "poison"
        queue.work_once(int)
    queue.submit("9")
    queue.work_once(int)
    assert [(it.key.split(b"/")[1], it.text) for it in queue.db.scan("queue/")] == [(b"failed", "poison")]
