"""A Scrapy pipeline that takes a lock."""

#: Programs have copied this from the manual of 0.14, so it must keep working. It does not protect other pipelines.
LOCK_PIPELINE = """
from hraft import TwistedClient

client = TwistedClient()


class LockPipeline:
    @classmethod
    def from_crawler(cls, crawler):
        return cls(crawler)

    def __init__(self, crawler):
        self.crawler = crawler
        self.lock = client.lock(f"web/locks/crawls/{crawler.spidercls.name}", ttl_seconds=10)
        self.lock.on_lost(self.stop)

    async def open_spider(self):
        await self.lock.acquire()

    async def close_spider(self):
        await self.lock.release()

    async def stop(self):
        await self.crawler.engine.close_spider_async(reason="lock_lost")
"""
