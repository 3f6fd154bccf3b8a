"""A wasi:http component that responds with the request's path. `/spin` never ends, and `/grow` takes all memory."""

from componentize_py_types import Ok
from wit_world import exports
from wit_world.imports import types


class IncomingHandler(exports.IncomingHandler):
    def handle(self, request, response_out):
        path, kept = request.path_with_query(), []
        while path == "/spin":
            pass
        while path == "/grow":
            kept.append(b"a" * (len(kept) << 20))
        response = types.OutgoingResponse(types.Fields())
        body = response.body()
        types.ResponseOutparam.set(response_out, Ok(response))
        with body.write() as stream:
            stream.blocking_write_and_flush(path.encode())
        types.OutgoingBody.finish(body, None)
