from django.db import models


class Order(models.Model):
    title = models.TextField()
    artwork = models.FileField(upload_to="artwork")
    receipt = models.FileField(upload_to="receipts", blank=True)
