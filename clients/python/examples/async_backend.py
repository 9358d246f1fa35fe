"""Fills a shop's home page with asyncio. Run `docent up` first, or set DOCENT_NODES, DOCENT_KEY and DOCENT_CA_FILE."""

import asyncio
import logging

from docent_client import ApiError, AsyncClient, BatchingOptions, FailedEvent, Recommendations


def log_failures(failures: list[FailedEvent]) -> None:
    for failure in failures:
        logging.error("event %s was not stored: %s", failure.event.get("event_id"), failure.error)


async def home_page(docent: AsyncClient, user_id: str) -> list[Recommendations]:
    rows = await docent.recommend_rows(user_id, [{"list": "buy_again", "n": 4}, {"n": 8}, {"list": "trending"}])
    return [row for row in rows if not isinstance(row, ApiError)]


async def main() -> None:
    async with AsyncClient(timeout=5, batching=BatchingOptions(on_error=log_failures)) as docent:
        await docent.track("ben", "solaris", "purchase", value=12.0)
        await docent.flush()
        for row in await home_page(docent, "ben"):
            print(row, end="\n\n")


if __name__ == "__main__":
    asyncio.run(main())
