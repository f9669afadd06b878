# Image for the memberflow worker and CLI. Build it from the repository root:
#   docker build -f deploy/Dockerfile -t memberflow:0.1.0 .
# Set BASE to use a mirror. Any Debian-based image with Python 3.11 or later and the venv module works.
ARG BASE=python:3.11.16-slim@sha256:9c900dea9e8fb7e16277c179b555cc72d29a352dbc33cff48ad5a0412fd5bfc7

FROM ${BASE} AS build
COPY deploy/uv.txt /opt/uv.txt
RUN python3 -m venv /opt/uv && /opt/uv/bin/pip install --no-cache-dir --require-hashes --requirement /opt/uv.txt
ENV UV_COMPILE_BYTECODE=1 UV_LINK_MODE=copy UV_NO_CACHE=1 UV_PYTHON=python3 UV_PYTHON_DOWNLOADS=never
WORKDIR /app
# Install dependencies in a separate layer, because they change less often than the code.
COPY pyproject.toml uv.lock ./
RUN /opt/uv/bin/uv sync --frozen --no-dev --no-install-project
COPY . .
RUN /opt/uv/bin/uv sync --frozen --no-dev
# Set DEV_SERVER=yes to include the Temporal CLI, which `memberflow up` runs. A worker does not need it.
ARG DEV_SERVER=no
RUN if [ "$DEV_SERVER" != no ]; then temporal=$(.venv/bin/memberflow fetch) && install -D "$temporal" .venv/libexec/temporal; fi
# COPY keeps the modes of the clone, which its owner's umask may have made unreadable to others.
RUN chmod -R u=rwX,go=rX /app

FROM ${BASE}
# Create a named user, because the audit trail records who requested each change.
RUN useradd --system --uid 10001 --user-group --no-create-home --home-dir /nonexistent memberflow
COPY --from=build /app /app
ENV PATH=/app/.venv/bin:${PATH} \
    PYTHONDONTWRITEBYTECODE=1 \
    MEMBERFLOW_CLUSTERS=/etc/memberflow/clusters.toml
# Use a numeric ID so that Kubernetes can verify runAsNonRoot.
USER 10001:10001
WORKDIR /app
ENTRYPOINT ["memberflow"]
CMD ["worker"]
