"""Serves the project through Flask, for the sake of its reloader."""

from flask import Flask

from tests.testbeds.applications.hosted.wsgi import application

app = Flask(__name__)
app.wsgi_app = application
