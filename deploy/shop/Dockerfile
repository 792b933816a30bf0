# Builds a single image containing all the shop's services. Run in this directory:
#   docker build -t warrenmq/shop:example .

FROM maven:3-eclipse-temurin-25 AS build
COPY warehouse /src
RUN mvn --quiet --batch-mode -f /src package

FROM python:3.15-slim
COPY --from=eclipse-temurin:25-jre /opt/java/openjdk /opt/java
COPY --from=build /src/target/warehouse.jar /shop/
COPY requirements.txt *.py /shop/
RUN pip install --no-cache-dir --requirement /shop/requirements.txt
ENV PATH=/opt/java/bin:$PATH PYTHONPATH=/shop PYTHONUNBUFFERED=1
USER 65532:65532
