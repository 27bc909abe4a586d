from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Greet(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        name = self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"Hello, " + name + b"!\n")


# The requests that have waited for the start arrive together.
ThreadingHTTPServer.request_queue_size = 1024
ThreadingHTTPServer(("", 8000), Greet).serve_forever()
