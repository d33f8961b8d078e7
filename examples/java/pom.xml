<?xml version="1.0" encoding="UTF-8"?>
<!-- The package brings Lettuce, whose logs slf4j-nop discards. `run` installs it from clients/java. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>redlock-proxy</groupId>
  <artifactId>example</artifactId>
  <version>1</version>
  <packaging>pom</packaging>

  <dependencies>
    <dependency>
      <groupId>redlock-proxy</groupId>
      <artifactId>redlock-proxy-client</artifactId>
      <version>0.11.0</version>
    </dependency>
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-nop</artifactId>
      <version>2.0.20</version>
    </dependency>
  </dependencies>
</project>
