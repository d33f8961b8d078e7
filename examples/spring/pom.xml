<?xml version="1.0" encoding="UTF-8"?>
<!-- `run` installs the package from clients/java. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.springframework.boot</groupId>
    <artifactId>spring-boot-dependencies</artifactId>
    <version>4.2.1</version>
    <relativePath/>
  </parent>
  <groupId>redlock-proxy</groupId>
  <artifactId>example-spring</artifactId>
  <version>1</version>
  <packaging>pom</packaging>

  <dependencies>
    <dependency>
      <groupId>redlock-proxy</groupId>
      <artifactId>redlock-proxy-client</artifactId>
      <version>0.11.0</version>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-data-redis</artifactId>
    </dependency>
  </dependencies>
</project>
