import hashlib

from django.core.files.base import ContentFile
from django.db import OperationalError

from shop import app
from shop.models import Order


@app.task(autoretry_for=[OperationalError, Order.DoesNotExist], max_retries=None, default_retry_delay=2)
def complete(number: int) -> None:
    order = Order.objects.get(id=number)
    with order.artwork.open() as artwork:
        digest = hashlib.sha256(artwork.read()).hexdigest()
    order.receipt.save(f"{number}.txt", ContentFile(f"Printed {order.title} from {digest}\n".encode()))
