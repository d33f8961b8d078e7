<?xml version="1.0" encoding="UTF-8"?>
<!-- Quartz and the package; what they need in turn is in libraries.sha256 beside it (scripts/java-classpath). -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>redlock-proxy</groupId>
  <artifactId>quartz-recipe</artifactId>
  <version>1</version>
  <packaging>pom</packaging>

  <dependencies>
    <dependency>
      <groupId>org.quartz-scheduler</groupId>
      <artifactId>quartz</artifactId>
      <version>2.5.2</version>
    </dependency>
    <dependency>
      <groupId>redlock-proxy</groupId>
      <artifactId>redlock-proxy-client</artifactId>
      <version>0.11.0</version>
    </dependency>
    <!-- Quartz logs by SLF4J; this throws it away, where a real program has its own. -->
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-nop</artifactId>
      <version>2.0.20</version>
    </dependency>
  </dependencies>
</project>
