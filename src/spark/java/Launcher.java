// Compiles the other Java files of this directory to a jar, and runs Driver from it. spark-submit runs this file with
// Janino, the Java compiler that is part of every Spark distribution. So the package contains no binary, needs neither
// a JDK nor Python, and always matches the installed version of Spark.
//
// Invariant: Janino has no lambdas and ignores type arguments, so all of these files use raw types and casts.

import java.io.File;
import java.io.FileOutputStream;
import java.net.URL;
import java.net.URLClassLoader;
import java.util.Map;
import java.util.jar.JarEntry;
import java.util.jar.JarOutputStream;
import org.codehaus.commons.compiler.util.resource.MapResourceCreator;
import org.codehaus.commons.compiler.util.resource.ResourceFinder;
import org.codehaus.janino.ClassLoaderIClassLoader;
import org.codehaus.janino.Compiler;

public class Launcher {
  /** The arguments are the path of the jar to create, and the source files. */
  public static void main(String[] arguments) throws Exception {
    File jar = new File(arguments[0]);
    File[] sources = new File[arguments.length - 1];
    for (int at = 0; at < sources.length; at++) sources[at] = new File(arguments[at + 1]);
    ClassLoader spark = Thread.currentThread().getContextClassLoader();
    writeJar(jar, compile(sources, spark));
    ClassLoader loader = new URLClassLoader(new URL[] {jar.toURI().toURL()}, spark);
    Class driver = loader.loadClass("quorate.Driver");
    driver.getMethod("serve", new Class[] {File.class}).invoke(null, new Object[] {jar});
  }

  private static Map compile(File[] sources, ClassLoader spark) throws Exception {
    MapResourceCreator classes = new MapResourceCreator();
    Compiler compiler = new Compiler();
    compiler.setIClassLoader(new ClassLoaderIClassLoader(spark));
    compiler.setClassFileFinder(ResourceFinder.EMPTY_RESOURCE_FINDER);
    compiler.setClassFileCreator(classes);
    compiler.setDebugSource(true);
    compiler.setDebugLines(true);
    compiler.compile(sources);
    return classes.getMap();
  }

  private static void writeJar(File jar, Map classes) throws Exception {
    JarOutputStream output = new JarOutputStream(new FileOutputStream(jar));
    for (Object name : classes.keySet()) {
      output.putNextEntry(new JarEntry((String) name));
      output.write((byte[]) classes.get(name));
    }
    output.close();
  }
}
