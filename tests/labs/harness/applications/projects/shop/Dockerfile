FROM python:3
ENV PYTHONUNBUFFERED=1 DJANGO_SETTINGS_MODULE=shop.settings
WORKDIR /app
RUN mkdir media && chown www-data media
COPY shop shop
USER www-data
EXPOSE 8000
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "--threads", "4", "django.core.wsgi:get_wsgi_application()"]
