# An image with DCNR, installed by tools/install. docs/guides/service.md explains how to run it.
FROM python:3.15-slim AS wheel
WORKDIR /source
COPY pyproject.toml README.md LICENSE ./
COPY src src
COPY tools/install tools/install.ps1 tools/
RUN pip wheel --no-deps --wheel-dir dist .

FROM python:3.15-slim
RUN useradd --create-home --uid 1000 dcnr
USER dcnr
WORKDIR /home/dcnr
ENV PATH=/home/dcnr/.local/bin:$PATH
COPY tools/install ./
COPY --from=wheel /source/dist/*.whl ./
# With EXTRAS=light, the image has no torch.
ARG EXTRAS=pnode
# A new volume gets the owner of the folder that it covers.
RUN sh install --extras "$EXTRAS" dcnr-*.whl && mkdir -p .local/state/dcnr
# With this file, a message about a missing extra says how to build the image again.
RUN echo "$EXTRAS" > .local/share/dcnr/image-extras
VOLUME /home/dcnr/.local/state/dcnr
ENTRYPOINT ["dcnr"]
CMD ["join"]
