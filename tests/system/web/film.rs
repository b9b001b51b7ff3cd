//! Plays the page's animations frame by frame, by controlling its clock. With `STARLING_BLESS=1`, also turns
//! the frames into an animated GIF in `docs/pictures`.

use std::process::Command;

use super::pictures;
use crate::browser::Browser;
use crate::program::{Place, is_installed};

const FRAME_MS: u32 = 100;

/// The end of each step is held for this many frames, so that its sentence can be read.
const READING_FRAMES: u32 = 22;

/// No step takes longer than this.
const STEP_FRAMES_MAX: u32 = 200;

pub(super) struct Film<'a> {
    browser: &'a Browser,
    /// The folder for the frames, if they are kept.
    reel: Option<Place>,
    frames: u32,
}

impl Film<'_> {
    pub(super) fn start(browser: &Browser) -> Film<'_> {
        pictures::use_screen(browser, ("film", 1120, 700));
        pictures::use_media(browser, "light", "no-preference");
        browser.evaluate("void (window.filmMs = 0, performance.now = () => window.filmMs)");
        let is_kept =
            pictures::documented().is_some() && is_installed(&["ffmpeg", "-version"], "apt install ffmpeg");
        Film { browser, reel: is_kept.then(Place::new), frames: 0 }
    }

    /// Keeps the current picture for this many frames.
    fn shoot(&mut self, count: u32) {
        let Some(reel) = &self.reel else { return };
        let picture = self.browser.screenshot();
        for frame in self.frames..self.frames + count {
            reel.write(&format!("{frame:04}.png"), &picture);
        }
        self.frames += count;
    }

    #[track_caller]
    fn play_while(&mut self, is_playing: impl Fn(&Browser) -> bool) {
        for _ in 0..STEP_FRAMES_MAX {
            if !is_playing(self.browser) {
                return;
            }
            self.shoot(1);
            self.browser
                .evaluate(&format!("window.filmMs += {FRAME_MS}, new Promise(requestAnimationFrame)"));
        }
        panic!("the animation did not get there: {}", self.browser.text("main"));
    }

    #[track_caller]
    pub(super) fn play_until(&mut self, selector: &str, text: &str) {
        self.play_while(|browser| !browser.text(selector).contains(text));
    }

    #[track_caller]
    pub(super) fn finish_step(&mut self) {
        self.play_while(|browser| browser.count("[data-playing]") > 0);
        self.shoot(READING_FRAMES);
    }

    pub(super) fn save(mut self, file: &str) {
        self.shoot(READING_FRAMES);
        let (Some(reel), Some(docs)) = (&self.reel, pictures::documented()) else { return };
        let palette = "mpdecimate=hi=0,split[a][b];[a]palettegen=96[p];[b][p]paletteuse=dither=none";
        let mut ffmpeg = Command::new("ffmpeg");
        ffmpeg.args([
            "-v",
            "error",
            "-y",
            "-framerate",
            &(1_000 / FRAME_MS).to_string(),
            "-i",
            &reel.text("%04d.png"),
        ]);
        ffmpeg.args(["-vf", palette, "-fps_mode", "vfr", "-final_delay", "400"]).arg(docs.join(file));
        assert!(ffmpeg.status().unwrap().success());
    }
}
