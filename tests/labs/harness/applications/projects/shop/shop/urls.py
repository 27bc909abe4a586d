from django.db import transaction
from django.http import FileResponse, HttpRequest, JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from django.views.decorators.http import require_POST

from shop.models import Order
from shop.tasks import complete

RELEASE = 1


def home(request: HttpRequest) -> JsonResponse:
    return JsonResponse({"release": RELEASE, "orders": Order.objects.count()})


# The task is queued before the commit, so that no copy of the volumes has an order without its task.
@require_POST
@transaction.atomic
def place(request: HttpRequest) -> JsonResponse:
    order = Order.objects.create(title=request.GET["title"], artwork=request.FILES["artwork"])
    complete.delay(order.id)
    return JsonResponse({"id": order.id}, status=201)


def show(request: HttpRequest, number: int) -> JsonResponse:
    order = get_object_or_404(Order, id=number)
    return JsonResponse({"title": order.title, "completed": bool(order.receipt)})


def download(request: HttpRequest, number: int, file: str) -> FileResponse:
    return FileResponse(getattr(get_object_or_404(Order, id=number), file).open())


urlpatterns = [
    path("", home),
    path("orders", place),
    path("orders/<int:number>", show),
    path("orders/<int:number>/artwork", download, {"file": "artwork"}),
    path("orders/<int:number>/receipt", download, {"file": "receipt"}),
]
