"""The shop's settings. They have their own module, so that `hraft import --model` can import them without starting the shop."""

from pydantic import BaseModel, Field, PositiveInt


class Shipping(BaseModel):
    carrier: str = "post"
    # A batch is written in one transaction, whose size is limited.
    batch_size: int = Field(default=20, ge=1, le=50)


class Settings(BaseModel):
    price_cents: PositiveInt = 1000
    orders_per_minute: PositiveInt = 60
    shipping: Shipping = Shipping()
