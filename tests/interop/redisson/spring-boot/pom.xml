<?xml version="1.0" encoding="UTF-8"?>
<!-- Redisson's starter; the libraries that it needs in turn are in libraries.sha256 beside it (scripts/java-classpath). -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>redlock-proxy</groupId>
  <artifactId>redisson-counter</artifactId>
  <version>1</version>
  <packaging>pom</packaging>

  <dependencies>
    <dependency>
      <groupId>org.redisson</groupId>
      <artifactId>redisson-spring-boot-starter</artifactId>
      <version>4.9.0</version>
    </dependency>
  </dependencies>
</project>
